# shellcheck shell=bash
# The vocabulary of the .steps files. All machines share /mnt.

# A directory that the nodes share would become the home of the project, so a laptop has its own.
cd ~/laptop/shop 2>/dev/null || cd /mnt/shop || exit
trap '[ $? = 0 ] || describe' EXIT

describe() {
    set +e
    for command in 'node ls' 'compose ps' 'recovery ls' events; do
        # shellcheck disable=SC2086
        skein --timeout 3s $command | tail -n 20
    done
}

# follow PAGE HEADING [NUMBER [SED_SCRIPT]]: runs a block of the manual, with its example values replaced.
follow() {
    local block="/mnt/docs/$1.md/$2/${3:-1}" commands
    commands="$(sed "${4:-}" "$block")" || return
    realpath "$block" >>/mnt/followed
    bash -ex -c "$commands"
}

# followed_all PAGE...
followed_all() {
    for page in "$@"; do
        test -d "/mnt/docs/$page.md"
        if find "/mnt/docs/$page.md" -type f | grep -vxFf /mnt/followed; then return 1; fi
    done
}

eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" >/tmp/output 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || { cat /tmp/output; return 1; }
        sleep 1
    done
}

# prints PATTERN COMMAND..., whatever its exit code is
prints() {
    local output
    output="$("${@:2}" 2>&1)" || true
    echo "$output"
    grep -qE -- "$1" <<<"$output"
}

# fails_with PATTERN COMMAND...: its exit code must be 1.
fails_with() {
    local output code=0
    output="$("${@:2}" 2>&1)" || code=$?
    echo "$output"
    [ "$code" = 1 ] && grep -qE -- "$1" <<<"$output"
}

load_images() { docker load --quiet --input /opt/images/postgres.tar; }
invite() { skein cluster join-token "$@" | save_token; }
save_token() { grep -oE 'skj_[^ ]+' | tail -n 1 >/mnt/token; }
join_cluster() { skein join "$(cat /mnt/token)" "$@"; }
unset_bootstrap() { sed -i -E '/^(new|initial-masters|join) /d' /etc/skein/master.toml; }
is_ready() { prints "^$1 .* ready " skein node ls; }
has_voters() { [ "$(skein cluster status -o json | grep -c MEMBER_ROLE_VOTER)" = "$1" ]; }
sql() { skein compose exec -T db psql shop -c "$1"; }

open_shop() {
    mkdir /mnt/backup
    follow operate/volume-backups 'Choose a backup location'
    skein compose up -d db
    sql 'CREATE TABLE orders (name text)'
    skein compose up -d
    order a
}

# A second project, whose database is a global service
open_ledger() {
    skein compose -f /mnt/ledger.yaml up -d
    ledger "CREATE TABLE entries AS SELECT 'kept' AS name"
    skein volume backup ledger_db
}
ledger() { skein exec "ledger_db.$HOSTNAME" -- psql ledger -c "$1"; }

# Stores a row and an upload.
order() {
    sql "INSERT INTO orders VALUES ('$1')"
    skein compose exec -T web touch "/uploads/$1"
}

release() {
    echo "release-$1" >app/release
    echo "banner-$1" >banner.txt
    skein compose up -d --build
}

back_up() {
    skein volume backup shop_db "$@"
    skein volume backup shop_web "$@"
    rm -f cluster.backup
    skein backup save cluster.backup
    cp /var/lib/skein/master/cluster.key .
}

page() { curl -sS --max-time 10 "http://10.0.0.${HOSTNAME#n}:8080/" | xargs; }

# serves RELEASE ORDER...: `orders` must be the only table.
serves() { eventually prints "^release-$1 banner-$1 orders ${*:2} uploads ${*:2}\$" page; }

containers() { docker ps --quiet | sort | xargs -r docker inspect --format '{{.Name}} {{.State.StartedAt}}'; }
note_containers() { containers >~/containers; }
kept_containers() { containers | diff ~/containers -; }

# The old containers must stop before a new one can open their volumes.
watch_containers() {
    rm -f ~/actions
    systemd-run --unit=actions -p "StandardOutput=file:$HOME/actions" \
        docker events --filter label=io.skein.node --filter event=start --filter event=die --format '{{.Action}}'
    sleep 2
}
stopped_first() {
    systemctl stop actions
    prints '^die die die start start start$' xargs -a ~/actions
}

restore_master() {
    unset_bootstrap
    follow recover/restore-cluster Restore 1 "s/--data-dir/--name $HOSTNAME &/"
    follow recover/restore-cluster Restore 2
}

s3_values() {
    echo "s|https://s3.example.com|$(cat /mnt/s3-endpoint)|; s|BUCKET/PREFIX|shop/masters|"
    echo 's|ID=\.\.\.|ID=id|; s|KEY=\.\.\.|KEY=secret|'
}

# The first scheduled backup is due immediately. It replaces the file.
back_up_to_s3() {
    sed -i '/^backup-dir /d' /etc/skein/master.toml
    sed "$(s3_values)" '/mnt/docs/operate/backup.md/Store backups in S3/1' >>/etc/skein/master.toml
    follow operate/backup 'Store backups in S3' 2 "$(s3_values)"
    eventually prints '\.backup' skein backup ls
    grep -m 1 -oE '[^ ]+\.backup' /tmp/output >/mnt/s3-file
    cp /etc/skein/s3-keys /mnt
    rm cluster.backup
}

restore_master_from_s3() {
    unset_bootstrap
    install -D -m 600 /mnt/s3-keys /etc/skein/s3-keys
    chmod 600 cluster.key
    follow recover/restore-cluster 'Restore from S3' 1 "$(s3_values); s|/FILE|/$(cat /mnt/s3-file)|"
    follow recover/restore-cluster Restore 2
}

archive() { skein compose exec -T archive psql archive -c "$1"; }
locations() { skein volume backups -o json | jq -r --arg id "$1" '.[] | select(.id == $id) | .locations | join(" ")'; }

# shows_orders NUMBER ORDER...: like `serves`, through the server with this number.
shows_orders() { HOSTNAME="n$1" serves 1 "${@:2}"; }

rebuild_values() {
    echo "s|root@a root@b root@c|root@10.0.0.4 root@10.0.0.5 root@10.0.0.6|; s|skein.deb|/mnt/&|"
    echo "s|BUCKET/PREFIX|shop/site|; $(s3_values)"
}

nodes_have_reported() { skein recovery ls >/tmp/findings && ! grep 'give up' /tmp/findings; }

finish_recovery() {
    eventually nodes_have_reported
    prints 'a recovery is in progress' skein compose up -d
    follow recover/restore-cluster 'Finish the recovery'
}

add_master() {
    follow recover/lost-masters 'Add the other masters' 2
    unset_bootstrap
    echo "join = \"$(cat /mnt/token)\"" >>/etc/skein/master.toml
    follow recover/lost-masters 'Add the other masters' 3
}

# snapshot ROLE, roll_back ROLE: of a stopped master or agent
snapshot() { cp -a "/var/lib/skein/$1" "$HOME/$1.snapshot"; }
roll_back() {
    rm -r "/var/lib/skein/$1"
    cp -a "$HOME/$1.snapshot" "/var/lib/skein/$1"
    # It would reveal the copy, which it cannot do after a snapshot of the disk.
    rm -f "/var/lib/skein/$1/stamp"
}

# restart_master [VARIABLE=VALUE...]
restart_master() {
    printf '%s\n' "$@" >/etc/default/skein-master
    systemctl restart skein-master
}

# A third project, which has its home in a local directory
check_out_wiki() {
    tar -C app -c busybox | docker import - wiki:1
    mkdir ~/wiki && cp /mnt/wiki.yaml ~/wiki/compose.yaml && touch ~/wiki/notes
}
wiki() { env -C ~/wiki skein compose "$@"; }
# in_wiki SCRIPT: runs in each directory with data.
in_wiki() {
    for service in db web media; do
        skein exec "wiki_$service" -- /busybox sh -ec "for one in /data/*; do cd \$one; $1; done" || return
    done
}
wiki_has() { eventually in_wiki "/busybox grep -x $1 file"; }
