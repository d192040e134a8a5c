/** The first release's drop-ins for Docker, which hosts still have: the shipped one, and those that `docker-opts` made. */

interface FirstReleaseOptions {
  readonly subnetFile: string;
  readonly ipv4: boolean;
  readonly ipv6: boolean;
}

export const SHIPPED_DROP_IN = `# Starts Docker, 20.10 or later, with docker0 on the subnet of this host (docs/docker.md). For a unit whose ExecStart is
# another than the distributions' and for IPv6: \`tsflannel docker-opts --format dropin --apply\`. Copy to
# /etc/systemd/system/docker.service.d/tsflannel.conf, then \`systemctl daemon-reload && systemctl restart docker\`.

[Unit]
# Wants and not Requires: an agent that is down must not take Docker with it.
Wants=tsflannel.service
After=tsflannel.service

[Service]
# Waits for the lease; a lease of before is enough, so this needs no running agent.
ExecStartPre=/usr/bin/env tsflannel status --wait lease
# Read again before every command of this unit; the \`-\` is for the first, which runs while the file may be missing.
EnvironmentFile=-/run/flannel/subnet.env
# The flags of the distribution's unit are kept: DOCKER_OPTS is Debian's, and empty elsewhere. With an empty --bip
# dockerd would start on a subnet of its own choice, so an empty value ends this shell instead.
ExecStart=
ExecStart=/bin/sh -c 'exec dockerd -H fd:// --containerd=/run/containerd/containerd.sock $$DOCKER_OPTS \\
  --bip="$\${FLANNEL_SUBNET:?is empty in /run/flannel/subnet.env, run tsflannel status}" \\
  --mtu="$\${FLANNEL_MTU:?is empty in /run/flannel/subnet.env, run tsflannel status}"'
`;

export function madeDropIn(command: string, { subnetFile, ipv4, ipv6 }: FirstReleaseOptions): string {
  const path = subnetFile.replaceAll('%', '%%');
  const flags: readonly (readonly [name: string, options: string])[] = [
    ...(ipv4 ? [['FLANNEL_SUBNET', '--bip='] as const] : []),
    ['FLANNEL_MTU', '--mtu='],
    ...(ipv6 ? [['FLANNEL_IPV6_SUBNET', '--ipv6 --fixed-cidr-v6='] as const] : []),
  ];
  const required = flags.map(([name]) => `"$$\{${name}:?is not in subnet.env, run tsflannel status}"`);
  const options = flags.map(([name, option]) => `${option}$\{${name}}`);
  return `# Made by "tsflannel docker-opts --format dropin" from the ExecStart of this host's Docker.

[Unit]
# Wants and not Requires: an agent that is down must not take Docker with it.
Wants=tsflannel.service
After=tsflannel.service

[Service]
# A lease of before is enough, so this needs no running agent.
ExecStartPre=/usr/bin/env tsflannel status --wait lease --subnet-file ${path}
# Read again before every command of this unit; the "-" is for the first, which runs while the file may be missing.
EnvironmentFile=-${path}
# With an empty --bip dockerd would start on a subnet of its own choice.
ExecStartPre=/bin/sh -c ': ${required.join(' ')}'
ExecStart=
ExecStart=${command} ${options.join(' ')}
`;
}
