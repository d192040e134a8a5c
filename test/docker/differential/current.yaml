# The keys for names, ports, networks and labels that Compose has gained from 2.26 to 5.5. Extends compose.yaml.
x-web: &web
  image: busybox
  command: [sleep, inf]
  stop_grace_period: 0s
  expose: [80]

services:
  hooks:
    <<: *web
    networks: { default: { aliases: [hooked] } }
    pre_start: [{ command: ["true"] }, { image: busybox, command: "true" }]
    post_start: [{ command: ["true"] }]
    pre_stop: [{ command: ["true"] }]
  label-file: { <<: *web, label_file: current.labels }
  app-protocol: { <<: *web, ports: [{ target: 5003, app_protocol: http }] }

  # These need Docker 28.
  gateway:
    <<: *web
    profiles: [docker-28]
    networks:
      default:
        interface_name: shop0
        driver_opts: { com.docker.network.endpoint.sysctls: net.ipv4.conf.IFNAME.log_martians=1 }
      private: { gw_priority: 10 }
  beside-ipv6: { <<: *web, profiles: [docker-28], networks: [default, only-ipv6] }

networks:
  only-ipv6: { enable_ipv4: false, enable_ipv6: true }
