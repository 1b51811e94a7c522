# The directories `old` and `new` have the two binaries.
patience=420
api=http://127.0.0.1:8080/api/v1
readme=repos/ann/one/raw/README.md

version_of() { ~/"$1"/gitea --version | cut -d ' ' -f 3; }
publish_gitea() {
    printf '%s\n' 'FROM skein-gitea:v1' 'COPY gitea entrypoint /usr/bin/' >~/"$1"/Dockerfile
    docker build --quiet --tag built:1 ~/"$1"
    push built:1 gitea
}
get() { curl -fsS --max-time 20 "$api/$1"; }
create() { curl -fsS --max-time 60 -u ann:Example-pass1 --json "{\"name\": \"$1\", \"auto_init\": true}" -o /dev/null $api/user/repos; }

the_old_release_has_a_repository() {
    lacks "^$(version_of new)\$" version_of old
    publish_gitea old
    project forge <<END
x-skein: { $automatic }
services:
  server:
    image: $registry/gitea:1
    restart: always
    command: [bash, /usr/bin/entrypoint, gitea]
    environment: [GITEA_WORK_DIR=/data, GITEA_CUSTOM=/data, HOME=/data, USER=www-data]
    ports: ["8080:3000"]
    volumes: ["./gitea:/data"]
    healthcheck: { test: curl -fs http://127.0.0.1:3000/api/healthz, interval: 2s, start_period: 3m }
    x-skein:
      backup:
        check: [sh, -c, "curl -fsS http://127.0.0.1:3000/api/v1/$readme | grep '# one'"]
END
    mkdir -p gitea/conf
    printf '%s\n' '[server]' 'DISABLE_SSH = true' '[database]' 'DB_TYPE = sqlite3' 'PATH = /data/gitea.db' '[security]' \
        'INSTALL_LOCK = true' '[cron.update_checker]' 'ENABLED = false' >gitea/conf/app.ini
    chown -R www-data gitea
    up
    eventually prints "$(version_of old)" get version
    skein compose exec -T -u www-data server gitea admin user create --admin --username ann --password Example-pass1 \
        --email ann@example.org --must-change-password=false
    create one
}

the_new_release_arrives_after_a_rehearsal() {
    publish_gitea new
    echo "$digest" >~/digest
    look_up forge
    becomes forge applied
    prints 'rehearsal +forge +succeeded' skein operation ls
    eventually is_gone forge-rehearsal
}
it_has_the_repository_and_accepts_another() {
    prints "$(version_of new)" get version
    prints '# one' get $readme
    create two
}
a_later_up_keeps_it() { digest=$(<~/digest) && keeps_digest forge server; }

require the_old_release_has_a_repository
for name in the_new_release_arrives_after_a_rehearsal it_has_the_repository_and_accepts_another a_later_up_keeps_it; do
    check $name
done
