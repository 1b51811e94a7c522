# Services reach each other by name, even without a published port.
#
#   skein stack deploy -c examples/names.yaml names
#   skein exec names_asker /skein-sample get http://web:8080/
#   skein exec names_asker /skein-sample resolve web
x-sample: &sample
  image: ${IMAGE:-skein-sample}:${TAG:-v1}
  healthcheck: { test: ["CMD", "/skein-sample", "--healthcheck"], interval: 1s, timeout: 10s, retries: 3 }

services:
  # The name web resolves to a stable virtual address. The balancer on the client's node listens on that
  # address, on the container's ports. www is an alias for the same service.
  web:
    <<: *sample
    ports: ["8080"]
    networks: { default: { aliases: [www] } }
    deploy: { replicas: 2, update_config: { order: start-first } }
    x-skein:
      balance: { mode: http, algorithm: round_robin, slow_start: 0s }
  # Within the same stack, web is enough. Services in other stacks use web.names.
  asker:
    <<: *sample
    deploy: { replicas: 2 }
