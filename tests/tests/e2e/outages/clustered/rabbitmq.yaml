services:
  rabbit:
    image: skein-servers:v1
    command:
      - sh
      - -c
      - |
        echo cluster_formation.peer_discovery_backend = classic_config >/etc/rabbitmq/rabbitmq.conf
        for n in 1 2 3; do echo cluster_formation.classic_config.nodes.$$n = rabbit@mq$$n; done >>/etc/rabbitmq/rabbitmq.conf
        echo cookie >~/.erlang.cookie && chmod 400 ~/.erlang.cookie
        exec rabbitmq-server
    hostname: "mq{{.Task.Slot}}"
    environment: { PATH: "/usr/lib/rabbitmq/bin:/usr/bin", RABBITMQ_MNESIA_BASE: /data }
    ulimits: { nofile: 4096 }
    volumes: ["data:/data"]
    healthcheck: { test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/5672"], interval: 5s, start_period: 5m }
    deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } }
volumes:
  data: { name: "{{.Service.Name}}-{{.Task.Slot}}" }
