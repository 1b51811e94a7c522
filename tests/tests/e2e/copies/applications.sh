# Arguments: the applications. Their Compose files are unchanged, except for a check that finds the saved data.
patience=240

# check_with SERVICE SCRIPT: retries, because a service without a health check may not be listening yet.
check_with() {
    cat >compose.override.yaml <<END
services:
  $1:
    x-skein:
      backup:
        check:
          - timeout
          - '120'
          - sh
          - -c
          - |
            until $2; do sleep 1; done
END
}
serves() { eventually prints "$2" curl -fsS --max-time 20 "http://127.0.0.1:$1"; }
# drill PROJECT: removes the project afterward, to leave the CPU to the next one.
drill() { back_up && passes "$1" && skein compose down; }

wordpress() {
    cd ~/blog
    check_with web "php -r 'readfile(\"http://127.0.0.1:8080/\");' | grep -o post-first && grep upload-first /usr/share/wordpress/uploads/first.txt"
    install -d -o 33 uploads
    up
    serves 8080/wp-admin/install.php Installation
    for name in install first; do skein compose exec -T web php /etc/wordpress/publish.php $name; done
    drill blog
}

django() {
    cd ~/shop
    check_with db "psql -h db -Atc 'SELECT kind FROM runs' | grep shipment"
    skein compose build
    skein compose run --rm -T web migrate
    up
    serves 8000/ 1
    curl -fsS --max-time 60 -d order http://127.0.0.1:8000/
    eventually prints shipment skein compose exec -T db psql -h db -Atc 'SELECT kind FROM runs'
    drill shop
}

# A repository is readable only if both the database and the files have it.
gitea() {
    check_with server "curl -fsS http://127.0.0.1:3000/api/v1/repos/ann/one/raw/README.md | grep '# one'"
    up
    serves 8080/api/healthz pass
    skein compose exec -T -u www-data server gitea admin user create --admin --username ann --password Example-pass1 \
        --email ann@example.org --must-change-password=false
    curl -fsS --max-time 60 -u ann:Example-pass1 --json '{"name": "one", "auto_init": true}' -o /dev/null \
        http://127.0.0.1:8080/api/v1/user/repos
    drill "$1"
}

gitea_with_postgres() {
    cd ~/forge
    echo PASSWORD=first >.env
    echo 'server { listen 8080; location / { proxy_pass http://server:3000; } }' >nginx/forge.conf
    gitea forge
}

gitea_with_sqlite() {
    project smithy <<'END'
services:
  server:
    image: forge:1
    pull_policy: never
    restart: always
    command: [bash, /usr/bin/entrypoint, gitea]
    environment: [GITEA_WORK_DIR=/data, GITEA_CUSTOM=/data, HOME=/data, USER=www-data]
    ports: ["8080:3000"]
    volumes: ["./gitea:/data"]
    healthcheck: { test: curl -fs http://127.0.0.1:3000/api/healthz, interval: 2s, start_period: 3m }
END
    mkdir -p gitea/conf
    printf '%s\n' '[server]' 'DISABLE_SSH = true' '[database]' 'DB_TYPE = sqlite3' 'PATH = /data/gitea.db' '[security]' \
        'INSTALL_LOCK = true' '[cron.update_checker]' 'ENABLED = false' >gitea/conf/app.ini
    chown -R www-data gitea
    gitea smithy
}

prometheus() {
    project monitoring <<'END'
services:
  prometheus:
    image: forge:1
    pull_policy: never
    command: prometheus --config.file /etc/prometheus.yml --storage.tsdb.path /prometheus
    ports: ["9090:9090"]
    volumes: ["./prometheus.yml:/etc/prometheus.yml:ro", "data:/prometheus"]
volumes:
  data:
END
    echo "scrape_configs: [{ job_name: own, scrape_interval: 1s, static_configs: [{ targets: ['127.0.0.1:9090'] }] }]" >prometheus.yml
    up
    serves '9090/api/v1/query?query=up' own
    # An empty database would have no sample from before the backup.
    check_with prometheus "curl -fsS 'http://127.0.0.1:9090/api/v1/query?query=up&time=$(($(date +%s) + 1))' | grep own"
    up
    drill monitoring
}

registry() {
    project images <<'END'
services:
  registry:
    image: forge:1
    pull_policy: never
    command: registry serve /etc/registry.yml
    ports: ["5000:5000"]
    configs: [{ source: settings, target: /etc/registry.yml }]
    volumes: ["/srv/registry:/var/lib/registry"]
configs:
  settings:
    content: '{ version: 0.1, http: { addr: ":5000" }, storage: { filesystem: { rootdirectory: /var/lib/registry } } }'
END
    check_with registry 'curl -fsS http://127.0.0.1:5000/v2/box/tags/list | grep saved'
    mkdir -p /srv/registry
    up
    serves 5000/v2/_catalog repositories
    docker tag box:1 127.0.0.1:5000/box:saved
    docker push 127.0.0.1:5000/box:saved
    drill images
}

for name in "$@"; do check "$name"; done
