#!/usr/bin/env bash
# Uses the Compose command in the arguments as install scripts do, and exits at the first unexpected result.
# Needs the local image box:1, which has BusyBox.
set -eu
tool=("$@")
compose() { echo "+ $*" >&2; "${tool[@]}" --ansi never "$@" </dev/null; }
expect() {
    local seen
    seen=$(compose "${@:2}")
    [ "$seen" = "$1" ] || { echo "expected '$1', but got '$seen'" >&2; exit 1; }
}
exits() { local code=0; compose "${@:2}" || code=$?; [ "$code" = "$1" ]; }
eventually() { until compose "$@"; do sleep 0.5; done; }

mkdir installer && cd installer
compose >/dev/null
compose version --short
cat >compose.yaml <<'Y'
x-box: &box { image: "box:1", init: true, command: sleep 9999, stop_grace_period: 1s }
services:
  db: { <<: *box, secrets: [key] }
  web: { <<: *box, image: "web:1", pull_policy: never, ports: ["8080:80"], secrets: [key], depends_on: [db] }
  setup: { <<: *box, command: echo prepared, depends_on: [db], profiles: [tools] }
  check: { <<: *box, command: "sh -c 'until test -e /tmp/go; do sleep 0.2; done; exit 7'", restart: "no", profiles: [tools] }
  app:
    <<: *box
    restart: always
    command: sh -c 'until test -e /data/break; do sleep 0.2; done'
    volumes: ["data:/data"]
volumes: { data: }
secrets: { key: { file: key } }
Y
release() { printf 'FROM box:1\nENV RELEASE=%s\n' "$1" | docker build -q -t web:1 - && echo "key$1" >key; }
release 1
expect tools config --profiles
expect data config --volumes
expect "" ps -q web

compose up setup
expect db ps --services
compose create web
expect db ps --services
expect web ps --services --status created
compose up -d
expect "web running" ps --format '{{.Service}} {{.State}}' web
expect 0.0.0.0:8080 port web 80
compose images web | grep web
compose top db | grep 'sleep 9999'
compose exec -d -e WORD=later web sh -c 'sleep 1; echo lost; echo $WORD >/tmp/word'
eventually exec -T web grep later /tmp/word
compose cp web:/tmp/word .
compose cp word db:/tmp/
expect later exec -T db cat /tmp/word

# A run has the new release, and the services keep the old one.
before=$(compose ps --format '{{.ID}}' db web)
release 2
expect "2 key2" run --rm --rm -T web sh -c 'echo $RELEASE $(cat /run/secrets/key)'
expect "a  b -d" run --rm -T --entrypoint " echo 'a  b'" web -d
expect later run --rm -T --name reader -v ./word:/word:ro -l a=b web cat /word
compose run --rm -T -v extra:/extra db sh -c 'echo kept >/extra/file'
expect kept run --rm -T -v extra:/extra db cat /extra/file
expect "$before" ps --format '{{.ID}}' db web
compose up -d -t 1
expect "2 key2" exec -T web sh -c 'echo $RELEASE $(cat /run/secrets/key)'

# A run repairs a service that keeps exiting.
compose run --rm -T app touch /data/break
until [ "$(compose ps --services --status restarting)" = app ]; do sleep 0.2; done
compose run --rm -T app rm /data/break
eventually exec -T app true

compose scale db=2
expect $'db\ndb' ps --format '{{.Service}}' db
compose up -d check
compose exec -d check sh -c 'sleep 3; touch /tmp/go'
exits 7 wait check
