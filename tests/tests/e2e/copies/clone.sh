# Arguments: the addresses of two machines with receiver.py, of which the second is this node.
export OUTSIDE=$1 NODE=$2
mkdir -p /srv/media ~/shop/uploads
project shop <<'END'
name: shop
services:
  web:
    image: skein-sample:v1
    pull_policy: never
    ports: ['8080:8080']
    stop_grace_period: 1s
  app:
    image: box:1
    pull_policy: never
    init: true
    environment: [OUTSIDE, NODE, RELEASE]
    command: sh -c 'cat /proc/sys/kernel/random/uuid >/id; httpd -h /data; sh /notify start; exec sleep 9999'
    volumes: ['data:/data', '/srv/media:/media', './uploads:/uploads', './notify:/notify:ro']
    secrets: [key]
    x-skein: { backup: { check: [sh, -ec, 'grep real /data/rows; grep real /media/rows; grep real /uploads/rows'] } }
volumes:
  data: { name: fixed }
secrets:
  key: { file: ./key }
END
cat >notify <<'END'
for host in $OUTSIDE $NODE; do
    echo "MAIL FROM:<$(cat /id)> $1" | timeout 4 nc $host 25 &
    timeout 4 wget -qO- "http://$host:8025/$(cat /id)/$1" &
done
wait
END
echo first >key

# inside PROJECT SCRIPT
inside() { skein exec "$1_app" -- sh -c "$2"; }
store() { inside "$1" "echo $2 | tee /data/rows /media/rows /uploads/rows"; }
holds() { prints "^$2 $2 $2\$" inside "$1" 'cat /data/rows /media/rows /uploads/rows | xargs'; }
production() {
    find /srv/media ~/shop/uploads "$(docker volume inspect -f '{{.Mountpoint}}' fixed)" -type f -exec sha256sum {} + | sort
    docker inspect -f '{{.Id}} {{.State.StartedAt}}' shop-app-1 shop-web-1
    skein stack history shop -q
    inside shop 'cat /run/secrets/key'
}

export RELEASE=1
up
store shop real
production >~/before
docker volume ls -q >~/volumes

a_dry_run_creates_nothing() {
    skein stack clone shop review --dry-run
    is_gone review
}

the_clone_has_the_data() {
    prints '"kind": "clone-stack"' skein stack clone shop review --ttl 2d -o json
    holds review real
    prints '^first$' inside review 'cat /run/secrets/key'
    prints '"version":"v1"' inside review 'timeout 10 wget -qO- http://web:8080/'
    (exec skein port-forward review_app 18080:80) &
    timeout 60 bash -c 'until curl -fsm 5 http://127.0.0.1:18080/rows | grep real; do sleep 0.3; done'
}

up_updates_the_clone() {
    store review copied
    RELEASE=2 skein compose -p review up -d
    prints '^2$' inside review 'echo $RELEASE'
    holds review copied
}

only_production_reaches_the_receivers() {
    inside review 'sh /notify copy'
    prints unreachable inside review "timeout 2 wget -qO- http://$NODE:8080/ || echo unreachable"
    inside shop 'sh /notify last'
    local id machine
    id=$(inside shop 'cat /id')
    for machine in outside n1; do
        eventually grep "^$machine 25 .*$id.*last" /mnt/received
        eventually grep "^$machine 8025 .*$id.*last" /mnt/received
    done
    has '^0$' "$(grep -vc "$id" /mnt/received || true)" || { cat /mnt/received && false; }
}

a_drill_is_reported() {
    has 'skipped +drills +shop has never' "$(skein doctor 2>&1 || true)"
    passes shop
    prints 'shop: restored and checked' skein volume ls
    prints 'restored and checked' skein explain availability shop
    eventually prints shop skein metrics query skein_stack_drill_restore_seconds
}

a_failed_rehearsal_prints_its_log() {
    echo second >key
    echo "services: { app: { command: [sh, -c, 'echo cannot use \$\$(cat /run/secrets/key /data/rows); exit 3'] } }" >broken.yaml
    fails 'cannot use second real' skein compose -f compose.yaml -f broken.yaml up -d --rehearse
    echo first >key
    eventually is_gone shop-rehearsal
}

production_is_unchanged() { production | diff ~/before -; }

no_volume_remains() {
    skein stack rm review
    eventually is_gone review
    eventually bash -c 'docker volume ls -q | diff ~/volumes -'
}

for name in a_dry_run_creates_nothing the_clone_has_the_data up_updates_the_clone \
    only_production_reaches_the_receivers a_drill_is_reported a_failed_rehearsal_prints_its_log production_is_unchanged \
    no_volume_remains; do
    check $name
done
