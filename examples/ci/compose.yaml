# The project that deploy.yml deploys. It publishes no port, so any number of copies can run. Point *.example.com at the
# nodes, and each stack has its own address, such as review-12.example.com.
services:
  web:
    build: .
    init: true
    restart: unless-stopped
    volumes: ["uploads:/site/uploads"]
    x-skein:
      routes:
        - { host: "${COMPOSE_PROJECT_NAME}.example.com", port: 8080 }

volumes:
  uploads:
