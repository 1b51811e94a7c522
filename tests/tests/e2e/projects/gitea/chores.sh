#!/usr/bin/env bash
# chores.sh COMPOSE_COMMAND...: administers Gitea, and prints the state of the site after each chore.
set -euo pipefail
tool=("$@")
site=http://127.0.0.1:8080

compose() { "${tool[@]}" "$@" >&2; }
fetch() { curl -fsS --max-time 60 -u ann:Example-pass1 "$site/$1" "${@:2}"; }
# serves PATH TEXT
serves() {
    local deadline=$((SECONDS + 180))
    until [[ "$(curl -fs --max-time 10 "$site/$1")" == *"$2"* ]]; do
        [ "$SECONDS" -lt "$deadline" ] || { compose logs --tail 20; return 1; }
        sleep 0.5
    done
}
start() { compose "$@"; serves api/healthz pass; }
set_up() {
    echo "PASSWORD=$1" >.env
    start up -d
    compose exec -T -u www-data server gitea admin user create --admin --username ann --password Example-pass1 \
        --email ann@example.org --must-change-password=false
}
create() { fetch api/v1/user/repos --json "{\"name\": \"$1\", \"auto_init\": true}" >/dev/null; }
# A repository counts only if both the database and the files have it.
report() {
    local name names=()
    for name in $(fetch api/v1/user/repos | grep -oP '"full_name":"ann/\K\w+' | sort); do
        names+=("$(fetch "api/v1/repos/ann/$name/raw/README.md" | tr -dc '[:lower:]')")
    done
    echo "$1: $(fetch api/healthz | grep -oP '"description": *"\K\w+'), $(fetch edition), repositories:" "${names[@]}"
}
configure() {
    echo "server { listen 8080; location / { proxy_pass http://server:3000; } location /edition { $1; } }" >nginx/forge.conf
}

printf '%s\n' 'FROM skein-gitea:v1' 'COPY gitea entrypoint /usr/bin/' >image/Dockerfile
docker build --quiet --tag forge:1 image >&2
cd forge
configure 'return 200 "first edition"'
set_up first
create one
report installed

sed -i 's/^APP_NAME.*/APP_NAME = Smithy/' gitea/conf/app.ini
start restart server
report edited

configure nonsense
compose exec -T proxy nginx -t || echo 'a broken configuration fails the test'
configure 'return 200 "second edition"'
compose exec -T proxy nginx -s reload
serves edition second
report reloaded

compose stop
tar -cf ../backup.tar .
start start
create two
report 'backed up'

compose down
rm -r gitea postgres
tar -xf ../backup.tar
start up -d
report restored

compose down --volumes
rm -r gitea postgres
set_up second
report 'started over'
