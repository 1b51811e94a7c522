# Load balancing: every node listens on each published port and forwards traffic to the instances.
#
#   skein stack deploy -c examples/balance.yaml balance
#   curl http://any-node:8081/
#   skein balance
x-sample: &sample
  image: ${IMAGE:-skein-sample}:${TAG:-v1}
  healthcheck: { test: ["CMD", "/skein-sample", "--healthcheck"], interval: 1s, timeout: 10s, retries: 3 }

services:
  # Balances individual requests. A slow instance receives fewer, and one that keeps failing is ejected temporarily.
  shop:
    <<: *sample
    ports: ["8081:8080"]
    deploy: { replicas: 3, update_config: { order: start-first } }
    x-skein:
      balance:
        mode: http
        algorithm: adaptive
        slow_start: 10s
        ejection: { failures: 5, time: 30s }
        retries: 2
        timeouts: { request: 30s, drain: 20s }
  # Each user sticks to one instance, as long as that instance has capacity.
  carts:
    <<: *sample
    ports: ["8082:8080"]
    deploy: { replicas: 2 }
    x-skein:
      balance: { mode: http, algorithm: consistent_hash, hash_by: { cookie: user } }
  # Balances connections of any protocol. A connection is closed after an hour of inactivity.
  store:
    <<: *sample
    ports: ["8083:8080"]
    deploy: { replicas: 2 }
    x-skein:
      balance: { mode: tcp, algorithm: round_robin, timeouts: { idle: 1h, drain: 5s } }
