# The agent of one host. First, once: docker compose run --rm tsflannel init, or join TOKEN ADDR; ^C when it is ready.
# Then: docker compose up -d
services:
  tsflannel:
    image: tsflannel
    network_mode: host
    # The agent checks whether Docker's process is alive.
    pid: host
    restart: unless-stopped
    cap_drop: [ALL]
    cap_add: [NET_ADMIN, NET_RAW, DAC_OVERRIDE]
    # The agent sets net.ipv4.ip_forward and rp_filter; Docker makes /proc/sys read-only otherwise.
    security_opt: ["systempaths=unconfined", "apparmor=unconfined"]
    volumes:
      - data:/var/lib/tsflannel
      # For Docker's socket and pid file, the subnet file from which Docker starts, the control socket and the lock of
      # iptables. A mount of single files would still show the old ones after Docker has made them anew.
      - run:/run
volumes:
  data:
  # Binds only the directory. "/run:/run" would take along what is mounted below it, such as the networks of containers.
  run:
    driver_opts: { type: none, o: bind, device: /run }
