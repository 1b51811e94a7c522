services:
  primary:
    image: skein-servers:v1
    command: redis-server --protected-mode no
    deploy: { endpoint_mode: dnsrr, placement: { constraints: [node.hostname == n3] } }
  replica:
    image: skein-servers:v1
    command: redis-server --protected-mode no --replicaof primary 6379
    deploy: { replicas: 2, endpoint_mode: dnsrr, placement: { constraints: [node.hostname != n3] } }
  sentinel:
    image: skein-servers:v1
    command:
      - sh
      - -c
      - |
        until [ -s /data/sentinel.conf ] || getent hosts primary; do sleep 1; done
        [ -s /data/sentinel.conf ] || printf 'sentinel %s\n' 'resolve-hostnames yes' 'monitor main primary 6379 2' \
          'down-after-milliseconds main 5000' 'failover-timeout main 10000' >/data/sentinel.conf
        exec redis-server /data/sentinel.conf --sentinel
    volumes: ["data:/data"]
    deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } }
volumes:
  data: { name: "{{.Service.Name}}-{{.Task.Slot}}" }
