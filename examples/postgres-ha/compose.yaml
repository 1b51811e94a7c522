# PostgreSQL that fails over, for a routed cluster with three nodes. See docs/deploy/postgres-ha.md.
#   docker build -t patroni:15 . && skein image push patroni:15 --stack pg
#   openssl rand -hex 16 > db_password.txt
#   skein stack deploy -c compose.yaml pg
x-client: &client
  # The client tries each host until it finds the primary. The timeouts close connections to a dead machine.
  DATABASE_URL: postgresql://postgres@db-1,db-2,db-3/postgres?target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=5000&keepalives_idle=2&keepalives_interval=1

services:
  # Patroni elects the primary through etcd, so a failover does not need Skein's masters.
  etcd:
    image: patroni:15
    init: true
    command:
      - sh
      - -c
      - |
        # A member without data joins the others if they are already running.
        if [ ! -d /data/etcd/member ] && etcdctl --endpoints etcd-1:2379,etcd-2:2379,etcd-3:2379 get x 2>/dev/null; then
          export ETCD_INITIAL_CLUSTER_STATE=existing
        fi
        exec etcd --data-dir /data/etcd --listen-peer-urls http://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379
    hostname: "etcd-{{.Task.Slot}}"
    environment:
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
      # Without this, Patroni's status updates eventually fill etcd's quota.
      ETCD_AUTO_COMPACTION_RETENTION: 1h
    volumes: ["etcd:/data"]
    networks: [etcd]
    deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } }
    x-skein:
      disruption: { min_available: 2 }
      probes: { readiness: { http: { port: 2379, path: /health }, interval: 5s, timeout: 3s } }

  db:
    image: patroni:15
    user: postgres
    init: true
    command:
      - sh
      - -c
      - |
        password=$$(cat /run/secrets/db_password)
        export PATRONI_SUPERUSER_PASSWORD="$$password" PATRONI_REPLICATION_PASSWORD="$$password"
        export PATRONI_RESTAPI_USERNAME=patroni PATRONI_RESTAPI_PASSWORD="$$password"
        exec patroni /etc/patroni.yml
    hostname: "db-{{.Task.Slot}}"
    environment:
      <<: *client
      PATRONICTL_CONFIG_FILE: /etc/patroni.yml
      PATRONI_NAME: "db-{{.Task.Slot}}"
      PATRONI_RESTAPI_CONNECT_ADDRESS: "db-{{.Task.Slot}}:8008"
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: "db-{{.Task.Slot}}:5432"
    configs: [{ source: patroni, target: /etc/patroni.yml }]
    secrets: [db_password]
    volumes: ["db:/var/lib/postgresql"]
    networks: [etcd, default]
    # When a machine shuts down, the primary hands over while the local etcd still runs.
    depends_on: [etcd]
    stop_grace_period: 60s
    deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } }
    x-skein:
      disruption: { min_available: 2 }
      # Passes on the primary, and on a standby that has caught up.
      probes: { readiness: { http: { port: 8008, path: "/read-only?lag=16MB" }, interval: 2s, timeout: 2s } }
      backup:
        schedule: "0 2 * * *"
        dump: [sh, -c, 'PGPASSWORD=$$(cat /run/secrets/db_password) exec pg_dump --clean --if-exists "$$DATABASE_URL"']
        # The schema is emptied first, because a table that is newer than the dump could prevent the restore.
        load:
          - sh
          - -c
          - >-
            PGPASSWORD=$$(cat /run/secrets/db_password) exec psql -1 -v ON_ERROR_STOP=1 -d "$$DATABASE_URL"
            -c "DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION pg_database_owner"
            -c "GRANT USAGE ON SCHEMA public TO public" -f -

  # For drivers that accept only one host: primary:5432 always leads to the primary.
  primary:
    profiles: [proxy]
    image: patroni:15
    user: nobody
    init: true
    command: haproxy -f /etc/haproxy.cfg
    configs: [{ source: haproxy, target: /etc/haproxy.cfg }]
    deploy: { replicas: 2 }

  # Replace this with your application. POST /notes stores a line, and GET /notes lists all lines.
  web:
    image: patroni:15
    user: nobody
    init: true
    command: python3 /app.py
    environment: *client
    configs: [{ source: app, target: /app.py }]
    secrets: [db_password]
    deploy: { replicas: 3 }
    x-skein:
      routes: [{ port: 8000, path: /notes }]
      probes: { readiness: { tcp: 8000, interval: 2s } }

networks:
  etcd: { internal: true }
configs:
  patroni: { file: ./patroni.yml }
  haproxy: { file: ./haproxy.cfg }
  app: { file: ./app.py }
secrets:
  db_password: { file: ./db_password.txt }
volumes:
  etcd: { name: "{{.Service.Name}}-{{.Task.Slot}}" }
  db: { name: "{{.Service.Name}}-{{.Task.Slot}}" }
