#!/bin/sh
# Gives the Docker at DOCKER_HOST the images that deploy/examples names, as there is no registry. All share the root file
# system of need_example_root in deploy/prepare/prepare.sh, which has every package that the examples' Dockerfiles install.
set -eu
root=/var/cache/tsflannel-examples/root.tar
[ -e $root ] || { echo "$root is missing; see need_example_root in deploy/prepare/prepare.sh" >&2; exit 1; }
docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/usr/lib/postgresql/17/bin' $root example-root

docker run --interactive --name example-root --network none example-root sh -e <<'SETUP'
rm /etc/nginx/sites-enabled/default
ln -s /bin/true /usr/local/bin/apt-get
# The part of the official image's entry point that the examples use.
cat >/usr/local/bin/postgres-entrypoint <<'END'
#!/bin/bash -e
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
  install -d -o postgres -m 700 "$PGDATA" /run/postgresql
  exec setpriv --reuid postgres --regid postgres --init-groups "$0" "$@"
fi
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  initdb --no-sync --encoding UTF8 --username "$POSTGRES_USER" --pwfile <(echo "$POSTGRES_PASSWORD")
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
  pg_ctl start --options "-c listen_addresses=''"
  createdb --username "$POSTGRES_USER" "$POSTGRES_USER"
  cat /docker-entrypoint-initdb.d/*.sql | psql --username "$POSTGRES_USER"
  pg_ctl stop
fi
exec "$@" -c 'listen_addresses=*'
END
chmod +x /usr/local/bin/postgres-entrypoint
install -d -o postgres /var/lib/postgresql/data
SETUP

docker commit --change 'CMD ["bash"]' example-root debian:13
docker tag debian:13 python:3.15
docker rm example-root

# image NAME ARGUMENT...: an image with the settings of a container that "docker create" gets these arguments for.
image() {
  name=$1 && shift
  container=$(docker create "$@")
  docker commit "$container" "$name"
  docker rm "$container"
}
image nginx:1 --stop-signal SIGQUIT debian:13 nginx -g 'daemon off;'
image postgres:17 --stop-signal SIGINT --env PGDATA=/var/lib/postgresql/data --entrypoint postgres-entrypoint debian:13 postgres
