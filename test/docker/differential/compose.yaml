# Every key that affects names, ports, networks or health, in each spelling that Compose 2.26 accepts.
name: every-key

x-box: &box
  image: busybox
  command: [sleep, inf]
  stop_grace_period: 0s
x-web: &web
  <<: *box
  expose: [80]
x-client: &client
  <<: *box
  profiles: [clients]
  volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
  labels: [io.tsflannel.dns=false, traefik.enable=false]

networks:
  default: { name: shop, external: true }
  second: { external: { name: blog } }
  private: {}

services:
  # Names
  plain: *web
  Mixed_Case: *web
  dotted.service: *web
  named: { <<: *web, container_name: Chosen_Name }
  named-with-dot: { <<: *web, container_name: tenant.realtime }
  hostname: { <<: *web, hostname: machine }
  hostname-with-dot: { <<: *web, hostname: mail.example.test }
  domainname: { <<: *web, hostname: post, domainname: example.test }
  scaled: { <<: *web, scale: 2 }
  replicated:
    <<: *web
    deploy: { mode: replicated, replicas: 2, endpoint_mode: dnsrr, labels: { traefik.enable: "false" } }
  extending: { extends: plain, depends_on: [plain] }
  inactive: { <<: *web, profiles: [never] }

  # Networks
  network-list: { <<: *web, networks: [default, second, private] }
  network-map:
    <<: *web
    networks:
      default: { aliases: [www, WWW2, under_score, api.example.test, shared, www, "4711", trailing-] }
      second: { aliases: [on-second], priority: 100 }
      private: { aliases: [on-private] }
  fixed-addresses:
    <<: *web
    networks:
      default:
        aliases: [shared]
        ipv4_address: 10.6.1.200
        link_local_ips: [169.254.7.7]
  fixed-mac: { <<: *web, mac_address: "02:00:00:00:00:01" }
  mode-network: { <<: *web, network_mode: shop }
  mode-service:
    <<: *box
    network_mode: service:plain
    labels: [traefik.http.services.mode-service.loadbalancer.server.port=81]
  mode-container:
    <<: *box
    network_mode: container:Chosen_Name
    depends_on: { named: { condition: service_started } }
    labels: [traefik.http.services.mode-container.loadbalancer.server.port=82]
  outside-host: { <<: *box, network_mode: host, labels: [traefik.enable=true] }
  outside-none: { <<: *box, network_mode: none }
  outside-bridge: { <<: *web, network_mode: bridge }
  outside-private: { <<: *web, networks: [private] }
  outside-second: { <<: *web, networks: [second] }

  # Ports
  no-ports: *box
  expose-forms: { <<: *box, expose: [10000, "9000", 9000/tcp, 9001/udp, 9002/sctp, 9003/TCP] }
  expose-ranges: { <<: *box, expose: [8000-8002, 8002-8003/tcp, 8010-8011/udp] }
  ports-short:
    <<: *box
    ports:
      [
        3000,
        3001-3002,
        "4003:3003",
        "4004-4005:3004-3005",
        "4010-4019:3006",
        "127.0.0.1:4007:3007",
        "127.0.0.1::3008",
        "4009:3009/udp",
      ]
  ports-long:
    <<: *box
    expose: [5000]
    ports:
      - { target: 5000 }
      - { target: 5001, published: 6001, host_ip: 127.0.0.1, protocol: udp, mode: host }
      - { target: 5002, published: 6010-6019, name: web, mode: ingress }

  # Health
  health-string: { <<: *web, healthcheck: { test: "true", interval: 3s, timeout: 1m } }
  health-cmd: { <<: *web, healthcheck: { test: [CMD, "true"], interval: 3s } }
  health-failing: { <<: *web, healthcheck: { test: [CMD-SHELL, exit 1], interval: 3s, retries: 1 } }
  health-starting: { <<: *web, healthcheck: { test: exit 1, interval: 1h, start_period: 1h } }
  health-none: { <<: *web, healthcheck: { test: [NONE] } }
  health-disabled: { <<: *web, healthcheck: { disable: true } }
  exited: { <<: *web, command: ["true"], restart: "no" }

  # Labels
  label-list:
    <<: *web
    stop_signal: SIGRTMAX-1
    labels:
      - traefik.http.routers.list.rule=Host(`list.example`) && Query(`a`, `b=c`)
      - traefik.HTTP.Routers.list.Middlewares=greet
      - traefik.http.middlewares.greet.headers.customresponseheaders.X-Greeting=Grüße, "$$USER"
      - Other.empty
      - private=secret
  label-map:
    <<: *web
    labels:
      traefik.enable: true
      traefik.docker.network: shop
      traefik.tcp.routers.map.rule: HostSNI(`*`)
      traefik.tcp.services.map.loadbalancer.server.port: 5432
      other.lines: "one\ntwo"

  # The keys that change a container's own lookups. These services run on both hosts.
  client: *client
  client-strings:
    <<: *client
    dns: 10.99.1.1
    dns_search: shop.tsflannel.internal
    extra_hosts: ["plain:10.6.9.9", "extra=10.6.9.8"]
    external_links:
      [
        "Chosen_Name:external-alias",
        "tenant.realtime:to-dotted",
        "Chosen_Name:link.example.test",
        every-key-plain-1,
      ]
  client-lists:
    <<: *client
    dns: [10.99.1.1]
    dns_search: [example.test]
    dns_opt: [edns0, "attempts:3"]
    extra_hosts: { extra: 10.6.9.8 }
    links: [hostname, "plain:link-alias"]
