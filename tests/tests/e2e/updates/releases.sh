# Follows copies/checks.sh in each script of updates.rs.
patience=180
registry=127.0.0.1:5000
automatic='updates: { mode: auto, min_age: 0s }'

# require FUNCTION: a check without which the others are pointless.
require() { check "$1"; [ ! -s ~/failures ]; }

# push IMAGE NAME: moves the registry's tag, and sets `digest`. The node keeps no tag that the cluster could use instead.
push() {
    docker tag "$1" "$registry/$2:1"
    digest=$(docker push "$registry/$2:1" | sed -nE 's/.*digest: sha256:([0-9a-f]{12}).*/\1/p')
    docker rmi --force "$registry/$2:1" "$1" >/dev/null
    has '^[0-9a-f]{12}$' "$digest"
}

# application DIRECTORY RELEASE: a web server that shows its release and its number of rows. Each of its scripts first
# runs the variable of the same name in capitals.
application() {
    rm -rf "$1" && mkdir -p "$1/app/www/cgi-bin"
    printf '%s\n' 'FROM box:1' 'COPY app /app' >"$1/Dockerfile"
    echo ok >"$1/app/www/health"
    printf '%s\n' '#!/bin/sh' "${MIGRATE:-}" 'touch /data/rows' >"$1/app/migrate"
    printf '%s\n' '#!/bin/sh' "${SERVE:-}" 'exec httpd -f -p 8080 -h /app/www' >"$1/app/serve"
    cat >"$1/app/www/cgi-bin/page" <<END
#!/bin/sh
status='200 OK'
${PAGE:-}
body="release $2, \$(cat /data/rows 2>/dev/null | wc -l) rows\$(cat /data/schema 2>/dev/null)"
printf 'Status: %s\r\nContent-Length: %s\r\nConnection: close\r\n\r\n%s' "\$status" \${#body} "\$body"
END
    chmod -R +x "$1/app"
}

# publish NAME RELEASE
publish() { application ~/build "$2" && docker build --quiet --tag built:1 ~/build && push built:1 "$1"; }

# site NAME IMAGE PORT TOP_LEVEL_KEYS: deploys the application without data.
site() {
    project "$1" <<END
x-skein: { $4 }
services:
  web:
    image: $registry/$2:1
    init: true
    command: [/app/serve]
    ports: ['$3:8080']
    healthcheck: { test: 'wget -qO /dev/null http://127.0.0.1:8080/health', interval: 2s, start_period: 1m }
END
    up
}

# shop NAME IMAGE PORT TOP_LEVEL_KEYS: the same with three rows, two of which are equal, a migration and a check.
shop() {
    mkdir -p ~/"$1"
    cat >~/"$1"/compose.override.yaml <<'END'
services:
  web:
    volumes: ['data:/data']
    pre_start: [{ command: [/app/migrate] }]
    x-skein:
      backup:
        check: [sh, -c, 'wget -qO /tmp/page http://127.0.0.1:8080/cgi-bin/page && cat /tmp/page && grep -q " 3 rows" /tmp/page']
volumes: { data: {} }
END
    site "$@"
    skein compose exec -T web sh -c 'printf "ann\nbob\nbob\n" >/data/rows'
}

page() { curl -fsS --max-time 20 "http://127.0.0.1:$1/cgi-bin/page"; }
# serves PORT PATTERN
serves() { eventually prints "$2" page "$1"; }
# container PROJECT SERVICE: changes if the container is replaced or restarted.
container() { docker inspect --format '{{.Id}} {{.State.StartedAt}}' "$1-$2-1"; }
image_of() { skein service inspect "$1" -o json | jq -r .spec.container.image; }

# Only brings forward the daily lookup. The masters decide on the update.
look_up() { skein image updates "$1" --check; }
# becomes STACK STATE [REASON]: the outcome of the digest that was pushed last.
becomes() {
    eventually prints "$digest +(applied|rejected|paused|postponed)" skein image updates "$1"
    prints "$digest +$2 *.*${3:-}" skein image updates "$1"
}
# reports STACK PATTERN: in a reason or a log.
reports() { prints "$2" skein image updates "$1" -o json; }
attempts() { skein operation ls | grep -c update-image; }

# keeps_digest PROJECT SERVICE: with the Compose file, which has only the tag.
keeps_digest() {
    local before
    cd ~/"$1"
    before=$(container "$1" "$2")
    up
    prints "^$before\$" container "$1" "$2"
    prints "@sha256:$digest" image_of "$1_$2"
}

