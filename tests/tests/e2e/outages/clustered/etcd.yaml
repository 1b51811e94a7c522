services:
  etcd:
    image: skein-servers:v1
    command: etcd --data-dir /data/etcd --listen-peer-urls http://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379
    hostname: "etcd-{{.Task.Slot}}"
    environment:
      ETCD_NAME: "{{.Task.Slot}}"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_INITIAL_CLUSTER: 1=http://etcd-1:2380,2=http://etcd-2:2380,3=http://etcd-3:2380
    volumes: ["data:/data"]
    # It passes only with a quorum, so the members must find each other before they are ready.
    healthcheck: { test: [CMD, etcdctl, endpoint, health], interval: 5s, start_period: 2m, retries: 12 }
    deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } }
volumes:
  data: { name: "{{.Service.Name}}-{{.Task.Slot}}" }
