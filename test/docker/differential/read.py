"""Prints what docker-py reads from the socket in the first argument."""
import json
import sys

import docker

client = docker.DockerClient(base_url=sys.argv[1], version="auto")
assert client.ping()
assert client.info()["ServerVersion"] == client.version()["Version"]
(network,) = client.networks.list(names=["shop"])
assert client.networks.get(network.short_id).name == "shop"
print(json.dumps({
    each.name: [each.id, each.status, each.labels["com.docker.compose.service"], each.attrs["State"]["Paused"]]
    for each in client.containers.list(filters={"label": "com.docker.compose.project=every-key"})
}))
