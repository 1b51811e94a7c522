# Probes: when an instance has started, when it may receive traffic, and when it must be restarted.
#
#   skein stack deploy -c examples/probes.yaml probes
services:
  web:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    ports: [8080]
    x-skein:
      probes:
        # Runs first, twice a second. The other two probes wait until it passes. Failures in the first two
        # minutes are ignored.
        startup: { tcp: 8080, start_period: 2m, start_interval: 500ms }
        # While it fails, the instance receives no traffic. Its container keeps running.
        readiness:
          http: { port: 8080, path: /healthz, headers: { User-Agent: skein } }
          interval: 1s
          timeout: 500ms
          retries: 2
          successes: 2
        # The container is restarted after three consecutive failures.
        liveness: { exec: [/skein-sample, --healthcheck], interval: 5s, timeout: 2s, retries: 3 }
    deploy:
      replicas: 2
      restart_policy: { condition: any, delay: 1s }
      resources: { limits: { pids: 256 } }
      update_config: { parallelism: 1, order: start-first, monitor: 2s }
