x-box: &box { image: "box:1", pull_policy: never, init: true, command: sleep 9999 }
services:
  store:
    <<: *box
    command: httpd -f -h /bin
    healthcheck: { test: "wget --spider http://store/sh", interval: 2s, retries: 30 }
    environment: { ROLE: "store-${store:-0}" }
    volumes: ["rows:/data"]
  # Each run leaves a file.
  schema:
    <<: *box
    command: sh -c 'touch /data/run$$(ls /data | grep -c run)'
    volumes: ["rows:/data"]
  api:
    <<: *box
    environment: { ROLE: "api-${api:-0}" }
    volumes: ["./media:/data"]
    depends_on:
      store: { condition: service_healthy }
      schema: { condition: service_completed_successfully }
  mailer:
    <<: *box
    environment: { ROLE: "mailer-${mailer:-0}" }
    restart: always
    depends_on: [store]
volumes:
  rows:
