#!/usr/bin/env bash
# Runs small projects with the Compose command in the arguments, and prints what their containers see.
# session.txt has the output of Docker Compose. Needs the local image box:1, which has BusyBox.
set -eu
tool=("$@")
compose() { "${tool[@]}" "$@" </dev/null; }
quietly() { compose "$@" >&2; }
show() { echo "$1: $(compose exec -T "$1" sh -c "$2")"; }
code() { compose "$@" >&2 && echo "$*: 0" || echo "$*: $?"; }
# A server may still be starting.
fetch() { show "$1" "for _ in \$(seq 100); do wget -qO- $2 2>/dev/null && break; sleep 0.2; done"; }

mkdir -p "My Shop/site/sub" && cd "My Shop"
printf '%s\n' 'TAG=1' 'GREETING="hello there" # comment' >.env
printf '%s\r\n' 'export A=tulip # note' "B='\$literal'" 'C=${A}-$TAG' 'D=from-file' 'EMPTY=' >web.env
echo one >app.conf
echo page >site/sub/index.html
printf '#!/bin/sh\necho ran\n' >site/run.sh && chmod 750 site/run.sh
ln -s sub/index.html site/link
cat >compose.yaml <<'Y'
x-box: &box { image: "box:${TAG}", init: true, command: sleep 9999, stop_grace_period: 1s }
services:
  setup: { <<: *box, command: "sh -c 'echo prepared >/state/ready'", volumes: ["state:/state"] }
  db:
    <<: *box
    container_name: shop-database
    command: sh -c 'echo rows >/tmp/index.html; exec httpd -f -h /tmp'
    volumes: ["./data:/var/db", /cache]
    environment: { RELEASE: "${RELEASE:-1}" }
  exporter: { <<: *box, network_mode: "service:db" }
  offline: { <<: *box, network_mode: none, post_start: [{ command: "sh -c 'echo started >/tmp/hook'" }] }
  web:
    <<: *box
    env_file: web.env
    environment: { D: base, E: "$COMPOSE_PROJECT_NAME", F: "${NONE:-$TAG} costs 5$", GREETING:, HOME_TOWN: "" }
    links: ["db:mysql"]
    volumes: ["./app.conf:/etc/app.conf", "./site:/site:ro", "state:/state"]
    depends_on: { setup: { condition: service_completed_successfully } }
  reader: { <<: *box, volumes_from: [db] }
  tests: { <<: *box, profiles: [ci], command: "sh -c 'exit 7'" }
volumes: { state: }
Y
echo 'services: { web: { environment: { D: override } } }' >compose.override.yaml

HOME_TOWN=shell quietly up -d
show web 'echo "$A|$B|$C|$D|$E|$F|$GREETING|${EMPTY-unset}|${HOME_TOWN-unset}"'
show web 'echo $(cat /etc/app.conf /site/link /state/ready) $(/site/run.sh; stat -c %a /site/run.sh; readlink /site/link)'
show web 'touch /site/new 2>/dev/null || echo read-only'
for name in db shop-database mysql; do fetch web "http://$name/"; done
fetch exporter http://127.0.0.1/
show web 'nslookup -type=a db. 127.0.0.11 | grep -c ^Name'
show offline 'echo $(ip -o link | grep -c UP) $(cat /tmp/hook)'
(cd site/sub && echo piped | "${tool[@]}" exec -T web cat)
compose ps --services | sort | xargs
code exec -T web sh -c 'exit 3'
echo edited >app.conf
compose run --rm -T -e A=rose web sh -c 'echo $A $(cat /etc/app.conf)'

show db 'echo order >/var/db/rows; echo warm >/cache/file; echo written'
show reader 'cat /var/db/rows /cache/file | xargs'
echo two >app.conf && echo new >site/sub/index.html
RELEASE=2 quietly up -d
show web 'echo $(cat /etc/app.conf /site/link)'
show db 'echo $RELEASE $(cat /var/db/rows /cache/file)'
fetch exporter http://127.0.0.1/
quietly stop web
compose ps --services | sort | xargs
quietly start web
show web 'cat /state/ready'
quietly down -v
quietly up -d db
show db 'cat /var/db/rows'
code up --exit-code-from tests tests
code up -d no-such-service
quietly --profile ci down
compose ps --services | grep -c . || true

mkdir ../cache && cd ../cache
echo 'services: { app: { image: "box:1", init: true, command: sleep 9999, volumes: [/cache], environment: [RELEASE] } }' >docker-compose.yml
name=a-project-whose-name-is-longer-than-any-name-of-a-service-may-be
RELEASE=1 quietly -p $name up -d
export COMPOSE_PROJECT_NAME=$name
show app 'echo warm >/cache/file; echo $RELEASE'
RELEASE=2 quietly up -d
show app 'echo $RELEASE $(ls /cache)'
RELEASE=2 quietly up -d -V --force-recreate
show app 'echo $RELEASE $(ls /cache)'
quietly down

echo 'services: { a: { image: "box:1", command: echo said-a }, b: { extends: a, command: echo said-b, attach: false } }' >docker-compose.yml
compose up | grep -o 'said-.'
quietly down
