# shellcheck shell=bash disable=SC2154
# Runs on the test machine. Creates the certificate and the files of the instances, and prints a Compose file with
# $replicas instances on $node. They run the machine's nginx, which leaves most of the CPU to the balancer.

echo '127.0.0.1 bench.example' >>/etc/hosts
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN=bench.example \
    -addext subjectAltName=DNS:bench.example -addext basicConstraints=CA:FALSE >/mnt/site.pem
mkdir -p /srv/bench
head -c 1000000 /dev/urandom >/srv/bench/large
cat >/srv/bench/nginx.conf <<END
daemon off;
master_process off;
pid /dev/shm/pid;
events { worker_connections 8192; }
http {
    access_log off;
    sendfile on;
    keepalive_requests 100000000;
    keepalive_timeout 300s;
    $(printf '%s_temp_path /dev/shm; ' client_body proxy fastcgi uwsgi scgi)
    server {
        listen 8080;
        location / { return 200 $(printf '%0128d' 0); }
        location /large { root /srv/bench; }
    }
}
END

cat <<END
services:
  web: &web
    image: skein-sample:v1
    entrypoint: [/usr/sbin/nginx, -e, stderr, -c, /srv/bench/nginx.conf]
    user: "65534"
    volumes: [$(for directory in /usr /lib*; do printf '"%s", ' "$directory:$directory:ro"; done)"/srv/bench:/srv/bench:ro"]
    ulimits: { nofile: 8192 }
    ports: ["8002:8080"]
    deploy: { replicas: $replicas, placement: { constraints: [node.hostname == $node] } }
    x-skein:
      routes:
        - { host: bench.example, port: 8080, listen: 8000 }
        - { host: bench.example, port: 8080, listen: 8001, tls: { certificate: site, redirect: false } }
  hiding:
    <<: *web
    ports: ["8032:8080"]
    x-skein: { balance: { keep_client_address: false } }
secrets:
  site: { file: site.pem }
END
