# All rollout settings. One canary starts first. Once it has been ready for a while, the others follow, two at a
# time. Each new instance is ready before an old one stops. If too many fail, the service is rolled back.
#
#   skein stack deploy -c examples/rollout.yaml rollout
#   TAG=v2 skein stack deploy -c examples/rollout.yaml rollout
services:
  web:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    ports: [8080]
    healthcheck: { test: [CMD, /skein-sample, --healthcheck], interval: 1s, timeout: 10s, retries: 3, start_period: 2s }
    deploy:
      replicas: 6
      update_config:
        parallelism: 2
        order: start-first
        delay: 500ms
        monitor: 3s
        max_failure_ratio: 0.2
        failure_action: rollback
      rollback_config:
        parallelism: 0
        order: start-first
    x-skein:
      canary: { instances: 1, promote: auto }
      progress_deadline: 2m
      disruption: { max_unavailable: 1 }
