# The demo's service: three copies of the sample behind one port that every node listens on.
services:
  web:
    image: skein-sample:v1
    environment:
      NAME: web
    ports:
      - target: 8080
        published: ${WEB_PORT:-7100}
    stop_grace_period: 5s
    deploy:
      replicas: 3
      resources:
        limits:
          memory: 64M
      restart_policy:
        condition: any
    x-skein:
      balance: { mode: http, algorithm: round_robin, slow_start: 0s }
      probes:
        readiness: { http: { port: 8080, path: /healthz }, interval: 1s, timeout: 10s }
