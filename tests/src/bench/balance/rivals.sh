# shellcheck shell=bash disable=SC2154
# Runs on the test machine. Restarts HAProxy and nginx with $threads threads in front of $backends.
#
# Both keep their connections to the instances, log nothing, and have 64 kB buffers for large responses. HAProxy
# splices them, as Skein does.

cat >haproxy.cfg <<END
global
    nbthread $threads
    maxconn 8000
    maxpipes 100
    tune.pipesize 262144
    tune.bufsize 65536
defaults
    timeout connect 2s
    timeout client 5m
    timeout server 5m
    balance leastconn
listen http
    mode http
    bind :8010
    bind :8011 ssl crt /mnt/site.pem alpn h2,http/1.1
    option forwardfor
    http-reuse always
    option splice-response
$(for index in "${!backends[@]}"; do echo "    server s$index ${backends[index]}"; done)
listen tcp
    mode tcp
    bind :8012
$(for index in "${!backends[@]}"; do echo "    server s$index ${backends[index]}"; done)
END

cat >nginx.conf <<END
daemon off;
worker_processes $threads;
pid /run/bench-nginx.pid;
events { worker_connections 8192; }
http {
    access_log off;
    keepalive_requests 100000000;
    keepalive_timeout 300s;
    $(printf '%s_temp_path /run/bench-nginx; ' client_body proxy fastcgi uwsgi scgi)
    upstream instances {
        least_conn;
        $(printf 'server %s; ' "${backends[@]}")
        keepalive 256;
        keepalive_requests 100000000;
    }
    server {
        listen 8020 reuseport;
        listen 8021 reuseport ssl http2;
        ssl_protocols TLSv1.3;
        ssl_certificate /mnt/site.pem;
        ssl_certificate_key /mnt/site.pem;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        proxy_set_header X-Forwarded-For \$proxy_add_x_forwarded_for;
        proxy_buffers 4 64k;
        proxy_max_temp_file_size 0;
        location / { proxy_pass http://instances; }
    }
}
END

haproxy -c -f haproxy.cfg
nginx -t -e stderr -c "$PWD/nginx.conf"
systemctl stop 'bench-*'
systemd-run --collect --property LimitNOFILE=16384 --unit bench-haproxy haproxy -db -f "$PWD/haproxy.cfg"
systemd-run --collect --property LimitNOFILE=16384 --unit bench-nginx nginx -e stderr -c "$PWD/nginx.conf"
for port in 8001 8011 8021; do
    curl --silent --show-error --fail --retry 30 --retry-delay 1 --retry-all-errors --cacert /mnt/site.pem \
        "https://bench.example:$port/"
done
