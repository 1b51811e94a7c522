# Requests go to an instance on the same node, or in the same zone, as long as it has capacity.
#
#   skein node label n1 zone=a
#   skein stack deploy -c examples/near.yaml near
#   curl http://any-node:8086/            # served by an instance on that node
x-sample: &sample
  image: ${IMAGE:-skein-sample}:${TAG:-v1}
  healthcheck: { test: ["CMD", "/skein-sample", "--healthcheck"], interval: 1s, timeout: 10s, retries: 3 }

services:
  # One instance on every node. The agent that receives a request writes a JSON line to its access log.
  web:
    <<: *sample
    ports: ["8086:8080"]
    deploy: { mode: global }
    x-skein:
      balance: { mode: http, prefer: local-node, access_log: true }
  # A zone is a set of nodes with the same value for the zone label, or for the label set in zone_label.
  api:
    <<: *sample
    ports: ["8087:8080"]
    deploy: { mode: global }
    x-skein:
      balance: { mode: http, prefer: same-zone, zone_label: zone }
