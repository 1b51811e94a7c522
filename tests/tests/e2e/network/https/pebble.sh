# shellcheck shell=bash disable=SC2154
# Runs on a test machine, whose address is in $address. Starts Pebble behind proxy.py, and the DNS server that it uses.
# Certificates are valid for $lifetime seconds.

new_certificate() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"; }
new_certificate -subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign
new_certificate -subj /CN=acme -keyout acme.key -out acme.pem -CA ca.pem -CAkey ca.key \
    -addext "subjectAltName=IP:$address,IP:127.0.0.1" -addext basicConstraints=CA:FALSE
cp ca.pem /mnt/acme-ca.pem
cat >pebble.json <<END
{"pebble": {"listenAddress": "127.0.0.1:14001", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80,
            "tlsPort": 443, "certificate": "acme.pem", "privateKey": "acme.key", "certificateValidityPeriod": $lifetime}}
END
systemd-run -qd pebble-challtestsrv -defaultIPv4 '' -defaultIPv6 '' -dns01 127.0.0.1:8053 -management :8055 \
    -http01 '' -https01 '' -tlsalpn01 ''
systemd-run -qd -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 \
    pebble -config pebble.json -dnsserver 127.0.0.1:8053
systemd-run -qd python3 proxy.py

await() { curl -sS --retry 60 --retry-delay 1 --retry-all-errors --cacert ca.pem "$@"; }
await -f -o root.pem https://127.0.0.1:15000/roots/0
await -f https://127.0.0.1:14000/dir
await http://127.0.0.1:8055/
