# A canary receives 5% of all requests until it is promoted. Instances on large machines receive a larger share.
#
#   skein stack deploy -c examples/canary.yaml canary
#   TAG=v2 skein stack deploy -c examples/canary.yaml canary     # starts one instance of v2, then waits
#   skein balance canary_web                                     # its share, failures and latencies
#   skein service promote canary_web                             # or: skein service rollback canary_web
#
# To change weights or canary_share, edit them and redeploy. No instances are replaced.
services:
  web:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    healthcheck: { test: ["CMD", "/skein-sample", "--healthcheck"], interval: 1s, timeout: 10s, retries: 3 }
    ports: ["8084:8080"]
    deploy: { replicas: 4, update_config: { order: start-first } }
    x-skein:
      canary: { instances: 1, promote: manual }
      balance:
        mode: http
        algorithm: weighted
        canary_share: 0.05
        weights:
          - { label: size=large, weight: 300 }
        # Each balancer also runs its own health checks.
        check: { path: /, interval: 2s, fall: 3, rise: 2 }
        # While no instance is ready, up to 100 requests are held for up to 30 seconds.
        max_pending: 100
        timeouts: { hold: 30s }
