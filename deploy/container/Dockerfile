# The agent in a container of its host's network. The context is a directory with the Debian packages of one release:
#   docker build -t tsflannel -f deploy/container/Dockerfile out/latest/
# docs/guides/install.md and docs/guides/kubernetes.md say how to run it.
#
# The nft of Debian 12 cannot list the tables in which a newer version, such as the host's, has created sets.
ARG BASE=debian:trixie-slim

FROM ${BASE} AS package
COPY tsflannel_*.deb /tmp/
RUN dpkg-deb --extract /tmp/tsflannel_*_"$(dpkg --print-architecture)".deb /package

FROM ${BASE}
# Nothing is fetched where the base has them.
RUN command -v iptables && command -v nft && test -e /usr/lib/*/libatomic.so.1 || \
  { apt-get update && apt-get install --yes --no-install-recommends iptables nftables libatomic1 && rm -rf /var/lib/apt/lists/*; }
COPY --from=package /package/usr/bin/tsflannel /usr/bin/
COPY --from=package /package/usr/lib/tsflannel /usr/lib/tsflannel
COPY --from=package /package/usr/share/tsflannel /usr/share/tsflannel
COPY --from=package /package/usr/share/doc/tsflannel/copyright /usr/share/doc/tsflannel/
# flannel's DaemonSet starts this path, so a takeover can keep its command and arguments.
RUN mkdir -p /opt/bin && printf '#!/bin/sh\nexec tsflannel agent "$@"\n' >/opt/bin/flanneld && chmod 755 /opt/bin/flanneld
# flannel's Helm chart copies the CNI configuration with this program of the same image. No runtime may see half of the file.
RUN printf '#!/bin/sh -eu\ninstall -m 644 "$1" "$2.tmp"\nsync "$2.tmp"\nmv "$2.tmp" "$2"\n' >/opt/bin/install-conf && \
  chmod 755 /opt/bin/install-conf
# Fills the compile cache, or each new container would. It serves processors with the same features as this one.
RUN tsflannel --version
# As in the systemd unit: threads must be left when writes to a stalled disk hold some.
ENV UV_THREADPOOL_SIZE=6
VOLUME /var/lib/tsflannel
# Unhealthy while the agent is not ready; a quorum or a peer that is missing does not count.
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s CMD ["tsflannel", "status", "--wait", "ready", "--timeout", "5s"]
ENTRYPOINT ["tsflannel"]
CMD ["agent"]
