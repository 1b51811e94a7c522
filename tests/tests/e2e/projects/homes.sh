#!/usr/bin/env bash
# homes.sh STORY THIS_NODE [OTHER_NODE]: the stories of homes.rs.
set -euo pipefail
export SKEIN_CONTEXTS=/mnt/ann.toml

# has PATTERN TEXT
has() { echo "$2"; grep -qE -- "$1" <<<"$2" || { echo "expected: $1"; return 1; }; }
# prints PATTERN COMMAND..., refuses PATTERN COMMAND...
prints() { local text; text="$("${@:2}" 2>&1)" || { echo "failed: ${*:2}: $text"; return 1; }; has "$1" "$text"; }
refuses() { local text; ! text="$("${@:2}" 2>&1)" || { echo "accepted: ${*:2}: $text"; return 1; }; has "$1" "$text"; }
eventually() {
    local deadline=$((SECONDS + 90))
    until "$@" >/tmp/output 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || { cat /tmp/output; return 1; }
        sleep 0.3
    done
}
up() { skein compose up -d "$@"; }
inside() { skein compose exec -T app sh -c "$1"; }
store() { inside "echo $1 | tee /data/rows /single /site/upload"; }
# The setting, the code, and the three kinds of data.
sees() { eventually prints "^$*\$" inside 'cat /conf /site/code /data/rows /single /site/upload | xargs'; }
commit() { git -c user.name=test -c user.email=test@example.org commit -qam change; }

mkdir -p shop/site && cd shop
cat >compose.yaml <<'END'
name: shop
services:
  app: &app
    image: box:1
    pull_policy: never
    restart: always
    init: true
    command: sleep 9999
    volumes: ['./conf:/conf:ro', './site:/site', './data:/data', './single:/single', /anonymous]
    deploy: { update_config: { monitor: 0s } }
    x-skein: { backup: {} }
  reader:
    <<: *app
    volumes: ['./site/code:/code:ro']
    profiles: [reader]
    x-skein: {}
END
printf '%s\n' data single upload >.gitignore
echo 1 | tee conf site/code single
git init -q && git add . && commit

stays() {
    docker run --name shop-app-1 --network none -v /anonymous -l com.docker.compose.project=shop \
        -l com.docker.compose.service=app box:1 sh -c 'echo inherited >/anonymous/rows'
    prints "data are in $PWD on" up
    prints inherited inside 'cat /anonymous/rows'
    store a
    prints '^a$' cat data/rows
    prints '^a$' skein compose run --rm -T app cat /data/rows
    prints 'shop_app unchanged' up
    prints "in $PWD/data" skein volume ls

    # The container is kept, but does not start without its data.
    inside 'touch /kept'
    skein compose stop
    mv data ../data && refuses './data has vanished' skein compose start
    mv ../data data && skein compose start
    inside 'test -e /kept'

    # An edit is live. A rollback mounts a snapshot until the next up.
    echo 2 >conf && sees 2 1 a a a
    prints 'shop_app updated' up
    inside 'test ! -e /kept'
    skein compose rollback
    sees 1 1 a a a
    prints snapshot inside true
    prints '^2$' cat conf

    # A restore returns to the data of the backup, but not to its code.
    skein volume backup shop_app
    echo 2 >site/code && commit
    up
    refuses 'Git tracks' skein compose rollback
    up reader
    store b
    skein volume restore shop_app.1
    eventually prints '^2$' skein compose exec -T reader cat /code
    skein compose down reader
    sees 2 2 a a a
    prints '^b$' cat ../.skein-replaced/*/shop/data/rows

    # Another checkout supplies only read-only paths.
    git clone -q . ../clone && cd ../clone && echo 3 >conf
    CI=true prints 'home remains .*/shop on' up
    sees 3 2 a a a
    echo 3 >site/code && CI=true refuses 'Git tracks in ./site differ' up
    prints "do not get this checkout's ./site" skein compose restart
    cd ../shop

    # A file may lose its mount, but a directory with data only on request.
    sed -i "s|'./data:/data', ||" compose.yaml && refuses "is in $PWD/data on" up --dry-run
    git checkout -q compose.yaml
    sed -i "s|'./single:/single', ||" compose.yaml && prints "no longer mounts $PWD/single" up --dry-run
    git checkout -q compose.yaml

    # Nothing follows a new link.
    mv data ../data && mkdir ../other && ln -s ../other data
    refuses 'symbolic link' skein volume backup shop_app
    refuses "now leads to ${PWD%/*}/other" up
    docker kill "$(docker ps -q)"
    eventually prints 'symbolic link' skein service ps shop_app -o json

    skein compose down
    prints 'shop_project.site .* unused' skein volume ls
    rm data && refuses './data has vanished' up
    skein compose down --volumes
    (cd ../clone && git checkout -q . && CI=true up)
    prints '^a$' inside 'test ! -e /data/rows && cat /site/upload'
}

moves() {
    skein node pause "$2"
    CI=true up
    skein node activate "$2"
    store a
    test ! -e data
    skein compose down
    prints 'the data of ./data is in volume shop_project.data' up
    has 'the data of shop is in volumes' "$(skein doctor 2>&1)"

    mkdir data && echo stale >data/rows && echo 2 >site/code
    prints 'shop_app stays on one node, because it can write to ./site' up --move-home
    sees 1 2 a a a
    prints stale cat ../.skein-replaced/*/shop/data/rows
    prints "shop_project.data +$1 .* left behind" skein volume ls
    store b
    prints '^b$' cat single
    for _ in 1 2; do
        skein compose run --rm -T -v ./out:/out app cp /data/rows /out
        prints '^b$' cat out/rows
        rm -r out
    done

    skein compose stop
    skein volume move shop --to "$2"
    prints "is in volume shop_project.data on $2" up
    prints "left behind .in $PWD/data" skein volume ls
    sees 1 2 b b b
    store c
    prints '^b$' cat data/rows
    skein compose stop
    skein volume move shop --to "$1"
    skein compose start
    sees 1 2 c c c
    prints '^c$' cat data/rows

    skein compose down
    cp -a ../shop ../copy && mv ../shop ../store && cd ../copy
    refuses 'add --move-home' up
    up --move-home --dry-run
    cd ../store
    prints "data are in $PWD on" up
    store d
    prints '^d$' cat data/rows

    git clone -q . ../next && cd ../next
    up --move-home
    sees 1 1 d d d
}

"$@"
