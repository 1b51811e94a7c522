# One service that scales with its load, and one that scales to zero when idle.
#
#   skein stack deploy -c examples/autoscale.yaml autoscale
#   skein autoscale status autoscale_web --watch     # then send requests to http://any-node:8088/
#   skein autoscale explain autoscale_web
x-sample: &sample
  image: ${IMAGE:-skein-sample}:${TAG:-v1}
  healthcheck: { test: ["CMD", "/skein-sample", "--healthcheck"], interval: 1s, timeout: 10s, retries: 3 }

services:
  # One instance per 20 requests per second. The timings are aggressive so that you see results quickly. By
  # default, a service scales up by 100% or 4 instances every 15 s, and scales down after 5 minutes.
  web:
    <<: *sample
    ports: ["8088:8080"]
    x-skein:
      balance: { mode: http }
      autoscale:
        min: 1
        max: 8
        mode: reactive
        targets: { requests: 20 }
        up: { policies: [{ percent: 900%, period: 15s }] }
        down: { window: 10s }
        burst: { window: 5s }
  # Runs no instances while idle. The first request is held until an instance is ready.
  rare:
    <<: *sample
    ports: ["8089:8080"]
    x-skein:
      balance: { mode: http, timeouts: { hold: 30s } }
      autoscale:
        min: 0
        max: 3
        mode: reactive
        targets: { requests: 20 }
        down: { window: 5s }
        burst: off
