#!/usr/bin/env bash
# Usage: containers.sh PART SKEIN...; see containers.rs.
set -Eeu
trap '[ $BASH_SUBSHELL != 0 ] || { echo "failed at lines $LINENO ${BASH_LINENO[*]}"; compose ps -a; docker ps -a; }' ERR
part=$1 skein=("${@:2}")
mkdir -p /opt/shop && cd /opt/shop

compose() { "${skein[@]}" compose "$@" </dev/null; }
eventually() { local end=$((SECONDS + 90)); until "$@"; do [ $SECONDS -lt $end ] || return 1; sleep 0.2; done; }
shows() { compose ps -a --format '{{.Status}}: {{.Message}}' "$1" | grep -qE "$2"; }
has_lines() { [ "$(grep -c "$2" "$1")" = "$3" ]; }
has_name() { [ -n "$(docker ps -q --filter "name=^$1$")" ]; }
is_removed() { "${skein[@]}" service inspect "$1" 2>&1 | grep -q NOT_FOUND; }
identity() { docker inspect -f '{{.Id}}' forge shop-side-1; }
serves() { [ "$(docker exec "$1" timeout 2 wget -qO- "http://$2/starts" 2>/dev/null | wc -l)" = "$3" ]; }
# is_run N: the first container runs for the N-th time, and has its secret, its sidecar and its service's name.
is_run() {
    eventually serves shop-side-1 127.0.0.1 "$1"
    eventually serves shop-worker-1 app "$1"
    eventually shows app '^Up [0-9a-z ]+:'
    [ "$(identity) $(docker exec forge cat /run/secrets/key)" = "$(cat first) hidden" ]
}

answers() { [ "$(curl -sm 2 "http://$1/who")" = "$2" ]; }
peer_sees() { [ "$(docker exec shop-peer-1 timeout 2 wget -qO- "http://$1/who")" = "$2" ]; }
is_taken() { ! compose "${@:2}" >said 2>&1 && cat said && grep -q "published by service $1.*stop that first" said; }

ports() {
    cat >compose.yaml <<'END'
x-box: &box
  image: box:1
  pull_policy: never
  init: true
  environment: { WHO: $COMPOSE_PROJECT_NAME }
  command: sh -c 'echo $$WHO >/who; httpd -h /; until [ -e /end ]; do sleep 0.2; done'
services:
  web: { <<: *box, ports: ["8000:80", "[::1]:8001:80"], networks: { default: { aliases: [site] } } }
  peer: { <<: *box, ports: ["80"] }
END
    compose up -d
    eventually answers 127.0.0.1:8001 shop
    if ip address show lo | grep -q ::1; then eventually answers '[::1]:8001' shop; fi
    local free
    free=$(compose port peer 80)
    eventually answers "$free" shop
    [ "$(ss -Hltn "sport = ${free#*:}" | awk '{ print $4 }' | sort -u)" = "127.0.0.1:${free#*:}" ]
    compose ps | grep -F "$free->80/tcp"
    compose up -d 2>&1 | grep 'shop_peer unchanged'
    compose run --rm --service-ports peer true

    is_taken shop_web run --service-ports web
    compose stop web
    compose run -d --name debug -e WHO=run --service-ports --use-aliases web
    eventually answers 127.0.0.1:8000 run
    eventually peer_sees web run
    peer_sees site run
    is_taken shop_web-run-debug start web
    docker cp said debug:/end

    eventually compose -p other up -d
    eventually answers 127.0.0.1:8000 other
    is_taken other_web up -d
    compose -p other stop
    compose start
    eventually answers 127.0.0.1:8000 shop
    eventually peer_sees web shop
    [ "$(docker run --rm --pull never --network container:shop-peer-1 box:1 wget -qO- http://web/who)" = shop ]
}

guest() { docker run --rm --pull never --init --network "$1" box:1 timeout 3 "${@:2}"; }
guest_sees() { [ "$(guest "$1" wget -qO- "http://$2/etc/hostname")" = "$3" ]; }
lacks_network() { ! docker network inspect "$1" >/dev/null 2>&1; }

guests() {
    cat >compose.yaml <<'END'
x-box: &box { image: "box:1", pull_policy: never, init: true, command: httpd -f -h / }
services:
  web: { <<: *box, hostname: one, networks: [default, back, taken] }
  db: { <<: *box, hostname: two, networks: [back] }
networks: { back: { name: private, internal: true }, taken: {} }
END
    local taken db
    taken=$(docker network create shop_taken)
    compose up -d
    db=$(docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' shop-db-1)
    eventually guest_sees shop_default web one
    eventually guest_sees private web one
    eventually guest_sees private "$db" two
    # This guest has the address of web, which does reach db.
    guest shop_default sh -c "echo started; wget -qO- http://$db/etc/hostname" >said || true
    [ "$(cat said)" = started ]
    docker run --rm --pull never --network private -p 80 box:1 true 2>&1 | grep 'only services can publish'
    docker run -d --pull never --init --network private box:1 sleep 9999
    compose down
    eventually lacks_network shop_default
    eventually lacks_network private
    docker network rm "$taken"
}

deploy() {
    echo hidden >key
    echo first >settings
    cat >compose.yaml <<'END'
x-box: &box { image: "box:1", pull_policy: never, init: true, command: sleep 9999 }
services:
  app:
    <<: *box
    container_name: forge
    command: sh -c 'grep -s . /broken && exit 3; trap "echo reloaded" HUP; echo >>/starts; echo run $$(wc -l </starts);
      httpd -h /; until rm /crash 2>/dev/null; do sleep 0.2; done; exit 1'
    secrets: [key]
    volumes: ["/srv/forge:/data", "./settings:/settings:ro"]
  side: { <<: *box, network_mode: "service:app", restart: always }
  worker: *box
secrets: { key: { file: ./key } }
END
    local foreign
    foreign=$(docker create --name shop-worker-1 box:1 true)
    compose up -d 2>&1 | tee said
    grep -q 'without a restart key.*: app, worker$' said
    [ "$(docker inspect -f '{{.Name}}' "$foreign")" = /shop-worker-1 ]
    docker rm "$foreign"
    eventually has_name shop-worker-1
    identity >first
    is_run 1
    eventually has_served
}
stop_in_docker() { docker stop forge && eventually shows app '^Exited.*stopped in Docker'; }
has_served() { compose ps -o json app | grep -qE '"has_?[sS]erved": true'; }

commands() {
    "${skein[@]}" compose logs -f app </dev/null >followed 2>&1 &
    follower=$!
    trap 'kill $follower' EXIT
    docker exec forge touch /crash || true
    is_run 2
    docker restart forge
    is_run 3
    echo edited >new && mv new settings
    compose restart app
    is_run 4
    docker exec forge grep -q edited /settings
    compose kill -s HUP app
    eventually has_lines followed reloaded 1
    compose kill -s TERM app
    shows app ^Exited
    compose cp key app:/copied
    compose start
    is_run 5
    docker exec forge test -s /copied
    eventually has_lines followed 'run 5' 1
    has_lines followed '| run ' 5
    has_lines <(compose logs app) '| run ' 5
    "${skein[@]}" service restart shop_app
    is_run 6
    stop_in_docker
    docker start forge
    is_run 7
    compose logs app 2>&1 | has_lines - 'not shown' 0
    stop_in_docker
    compose start app
    is_run 8
    compose stop app
    docker start forge
    is_run 9
    docker exec "$(compose ps -q app)" true
    "${skein[@]}" exec "$(compose ps -q app)" true
    echo mine >owned && chown 12:34 owned
    compose cp -a owned app:/
    [ "$(docker exec forge stat -c %u:%g /owned)" = 12:34 ]
    docker exec forge sh -c 'ln -s /owned /hop; ln -s ../hop /etc/live'
    compose cp -L app:/etc/live .
    [ "$(cat live)" = mine ]
    compose run -d --rm --name rescue worker
    eventually docker exec rescue true
    compose scale app=2 2>&1 | grep -q 'has a container_name'

    docker kill shop-worker-1
    eventually shows worker '^Exited .137.*without a restart key'
    docker exec forge sh -c 'echo bad setting >/broken'
    if compose restart app 2>said; then false; fi
    cat said
    grep -q '| bad setting' said
    grep -q 'then skein compose restart app' said
    compose up -d --force-recreate app
    eventually serves forge 127.0.0.1 1
    kill $follower && trap - EXIT
    docker stop rescue
    compose down
    is_removed shop_worker
}

guards() {
    compose stop
    docker network prune -f
    compose start
    is_run 2
    mv /srv/forge /srv/away
    # The masters reject the restart if they already know that the path is gone.
    "${skein[@]}" service restart --detach shop_app || docker exec forge touch /crash || true
    eventually shows app 'mount its disk'
    [ ! -e /srv/forge ]
    docker run -d --name twin --network none -v /srv:/data -l com.docker.compose.project=shop \
        -l com.docker.compose.service=app box:1 sleep 9999
    eventually shows app 'waiting for container twin'
    mv /srv/away /srv/forge
    docker rm -f twin
    is_run 3
    stop_in_docker
    systemctl restart docker
    is_run 4
    sync
}

rebooted() { is_run 5; }

fails_with() { ! compose "${@:2}" >said 2>&1 && grep "$1" said; }
is_paused() { [ "$(docker inspect -f '{{.State.Paused}}' shop-app-1)" = "$1" ]; }

pauses() {
    cat >compose.yaml <<'END'
services:
  app: { image: "box:1", pull_policy: never, init: true, command: "sleep ${TIME:-9999}" }
END
    compose up -d
    compose pause
    is_paused true
    shows app '^Up .*Paused'
    fails_with 'already paused' pause
    fails_with 'next: skein compose unpause app' up -d
    fails_with 'next: skein compose unpause app' start
    compose unpause
    is_paused false
    [ "$(compose ps --format '{{.State}}')" = running ]
    for command in restart 'up -d' stop; do
        docker pause shop-app-1
        eventually shows app Paused
        TIME=8888 compose $command
        is_paused false
    done
    compose start
    compose pause
    compose down
    [ -z "$(docker ps -q --filter name=shop-app)" ]
}

processes() {
    cat >compose.yaml <<'END'
x-box: &box { image: "box:1", pull_policy: never, init: true, command: sleep 9999 }
services:
  app: { <<: *box, command: "sleep ${TIME:-1111}" }
  side: { <<: *box, pid: "service:app" }
END
    sees() { docker exec shop-side-1 cat /proc/1/cmdline | grep -qa "$1"; }
    compose up -d side
    sees 1111
    compose run --rm side cat /proc/1/cmdline | grep -a 1111
    compose restart app
    eventually sees 1111
    TIME=2222 compose up -d
    eventually sees 2222
    docker kill shop-side-1
    eventually shows side '^Exited .137.*without a restart key'
}

holds() { for n in 1 2; do docker exec "shop-app-$n" sh -c "$1" 2>/dev/null || return 1; done; }

watches() {
    mkdir -p src/old src/gone src/mounted
    touch src/old/a src/gone/a settings
    printf 'FROM box:1\nCOPY --chown=7:8 src /app\nUSER 7:8\n' >Dockerfile
    cat >compose.yaml <<'END'
services:
  app:
    build: .
    init: true
    scale: 2
    command: sh -c 'cp /app/settings /app/loaded; exec sleep 9999'
    volumes: ["./src/mounted:/mounted:ro"]
    develop:
      watch:
        - { action: sync+exec, path: src, target: /app, ignore: "*.tmp", exec: { command: cp /app/new/b /app/ran } }
        - { action: sync+restart, path: settings, target: /app/, initial_sync: true }
        - { action: rebuild, path: Dockerfile }
END
    "${skein[@]}" compose up --watch >said 2>&1 &
    trap "kill $!; cat said" EXIT
    eventually grep -q 'Watch enabled' said
    holds 'test -e /app/settings && touch /app/old/upload'
    rm -r src/old src/gone
    touch src/a.tmp src/mounted/c
    mkdir src/new
    echo edited >src/new/b
    eventually holds 'grep edited /app/ran'
    holds 'cd /app; [ "$(echo * */* $(stat -c %u:%g new/b))" = "mounted new old ran settings new/b old/upload 7:8" ]'
    holds 'mkdir /app/old/real && ln -s old/real /app/linked'
    mkdir staged && echo through >staged/d && mv staged src/linked
    eventually holds 'test -L /app/linked && grep through /app/old/real/d'
    echo second >settings
    eventually holds 'grep second /app/loaded'
    echo BROKEN >>Dockerfile
    eventually grep -q '^warning: .*build' said
    sed -i 's/BROKEN/ENV BUILT=2/' Dockerfile
    eventually holds '[ "$BUILT" = 2 ]'
}

restores() {
    echo hidden >key
    cat >compose.yaml <<'END'
services:
  db:
    build: { dockerfile_inline: "FROM box:1\nEXPOSE 80\nVOLUME /anonymous" }
    init: true
    command: sh -c 'cat /data/dump /anonymous/dump /tmp/dump /run/secrets/key >/seen; exec sleep 9999'
    ports: ["8080:80"]
    secrets: [key]
    volumes: ["old:/data"]
volumes: { old: {}, new: {} }
secrets: { key: { file: key } }
END
    has_seen() { [ "$(docker exec shop-db-1 cat /seen | xargs)" = "$1" ]; }
    restore() {
        echo "$1" >dump
        for path in /data /anonymous /tmp; do compose cp -a dump "db:$path"; done
        compose start
        eventually has_seen "$1 $1 $1 hidden"
    }
    compose create
    restore first
    sed -i s,old:/,new:/, compose.yaml
    compose create --accept-storage-change
    "${skein[@]}" cp key shop_db.1:/data/dump 2>&1 | grep 'earlier definition'
    restore second
    [ "$(docker run --rm -v shop_old:/old box:1 cat /old/dump)" = first ]

    compose stop
    docker rm shop-db-1
    docker volume rm shop_new
    is_refused() { compose cp dump db:/tmp 2>&1 | grep 'no longer exists'; }
    eventually is_refused
    compose down
    compose create --accept-storage-change
    restore third

    compose down
    docker volume rm shop_new
    compose create 2>&1 | grep 'no longer exists'
    compose down -v --rmi local
    [ -z "$(docker images | grep shop-db)" ]
    compose create
    CI=true generated_files
}

# A release directory whose paths are copied, as they are from a laptop.
generated_files() {
    mkdir -p /opt/releases/1/code /opt/shared/uploads && cd /opt/releases/1
    ln -s /opt/shared/uploads uploads
    echo 1 >code/version
    cat >compose.yaml <<'END'
name: chat
x-box: &box { image: box:1, pull_policy: never, init: true, command: sh -c 'touch /data/started; exec sleep 9999' }
services:
  app: { <<: *box, volumes: ["./files:/data", "./code:/code:ro", "./uploads:/uploads"] }
  tool: { <<: *box, volumes: ["./keys:/data"], profiles: [tool] }
END
    compose run --rm -T app sh -c 'echo generated >/data/server.yaml' 2>said
    grep 'volume chat_project.files .* skein compose cp app:/data ' said
    grep 'replace ./uploads with /opt/shared/uploads' said
    [ "$(compose cp app:/data/server.yaml - | tar -xO)" = generated ]
    echo edited >server.yaml
    for service in app tool; do
        compose cp server.yaml "$service:/data"
        compose cp "$service:/data" "$service"
        [ "$(cat "$service/server.yaml")" = edited ]
        [ ! -e "$service/started" ]
    done
    [ -z "$(docker ps -q --filter name=chat)" ]

    sed -i 's,"./uploads:,"/opt/shared/uploads:,' compose.yaml
    cp -a . ../2 && cd ../2 && echo 2 >code/version
    compose up -d --accept-storage-change
    compose exec -T app sh -c 'cat /code/version /data/server.yaml >/uploads/seen'
    [ "$(xargs </opt/shared/uploads/seen)" = '2 edited' ]
}

releases() {
    cat >compose.yaml <<'END'
services:
  app:
    image: site
    build: { dockerfile_inline: "FROM box:1\nENV V=${V:-1}" }
    restart: unless-stopped
    command: sh -c 'trap "exit 0" USR2 TERM; touch /ready; while sleep 0.2; do true; done'
    secrets: [key]
secrets: { key: { environment: KEY } }
END
    deploys() { KEY=hidden compose up -d "${@:2}" && [ "$(compose exec -T app sh -c 'echo $V')" = "$1" ]; }
    deploys 1
    docker tag site site:old
    V=2 deploys 2 --build
    printf 'FROM box:1\nENV V=staging\n' | docker build -q -t site -
    deploys staging
    docker tag site:old site
    deploys staging --dry-run | grep 'would be sent'
    deploys 1
    # A colleague deploys, so this node gets the current image while its own name stays at the earlier one.
    XDG_CACHE_HOME=/tmp/colleague V=2 deploys 2 --build
    docker tag site:old site
    docker tag site site:backup
    deploys 2 2>said
    grep 'not sending the local site' said
    # A colleague's Docker, whose image has a new tag time, but which has never had the current one.
    mkdir colleague
    docker image inspect site | sed 's/"LastTagTime": "..../"LastTagTime": "2999/' >colleague/image
    printf '#!/bin/sh\n[ "$4" = site:latest ] && cat colleague/image\n' >colleague/docker
    chmod +x colleague/docker
    V=2 deploys 2 --build
    PATH=$PWD/colleague:$PATH deploys 2 2>said
    grep 'not sending the local site' said
    PATH=$PWD/colleague:$PATH fails_with 'next: run this on' export app

    eventually compose exec -T app test -e /ready
    compose commit -m 'a fix' app hot:1
    [ "$(docker inspect -f '{{.Comment}}' hot:1)" = 'a fix' ]
    compose export -o files.tar app
    tar -tf files.tar ready
    compose cp app:/ - 2>said | head -c 1
    [ ! -s said ]

    compose kill -s USR2 app
    eventually shows app '^Exited .0.*stopped in Docker'
    fails_with 'KEY is not set' up -d
    compose restart
    [ "$(compose exec -T app cat /run/secrets/key)" = hidden ]
}

labelled() { docker ps -a --format '{{.Names}}' -f "label=com.docker.compose.$1" -f "label=com.docker.compose.$2"; }

plugin() {
    export DOCKER_CONFIG=/opt/docker SKEIN_CONTEXTS=/mnt/ann.toml
    mkdir -p $DOCKER_CONFIG/cli-plugins
    ln -s "$(command -v skein)" $DOCKER_CONFIG/cli-plugins/docker-compose
    cat >compose.yaml <<'END'
services:
  web: { image: "box:1", pull_policy: never, init: true, scale: 2, command: sleep 9999 }
  check: { image: "box:1", pull_policy: never, command: sh -c 'echo result; echo problem >&2; exit 7' }
  typo: { image: "box:1", pull_policy: never, restart: always, command: /missing }
END
    docker compose up -d web
    [ "$(labelled service=web container-number=2)" = shop-web-2 ]
    docker compose up check >out 2>err
    [ "$(cat out)" = $'check-1  | result\ncheck-1 exited with code 7' ]
    grep -x 'check-1  | problem' err
    [ "$(docker wait "$(docker compose run -d check)")" = 7 ]
    if docker compose run check </dev/null; then return 1; fi
    [ "$(labelled service=check oneoff=True | grep -c '^shop-check-run-')" = 2 ]
    if docker compose up -d typo 2>err; then return 1; fi
    grep /missing err
    if docker compose run -d typo; then return 1; fi
    docker compose down --remove-orphans

    printf 'FROM box:1\nCMD ["sh", "-c", "trap %s TERM; touch /up; while :; do sleep 1; done"]\n' "'touch /term'" >Dockerfile
    echo 'services: { app: { build: ., stop_grace_period: 10m } }' >compose.yaml
    docker compose create
    docker cp Dockerfile shop-app-1:/
    $DOCKER_CONFIG/cli-plugins/docker-compose up 2>err &
    eventually docker exec shop-app-1 test -e /up
    kill $!
    eventually docker exec shop-app-1 test -e /term
    kill $!
    wait $! || [ $? = 130 ]
    shows app 'Exited .137'
    (cd / && docker compose -p shop down --rmi local)
    [ -z "$(docker images -q shop-app)" ]
}

"$part"
