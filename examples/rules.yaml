# Required rules: an instance that would violate one stays pending and reports why. See placement.yaml for preferences.
#
#   skein node label n1 zone=a
#   skein node label n2 zone=b
#   skein node label n3 zone=b io.skein.exclusive=database     # n3 accepts only services that tolerate it
#   skein stack deploy -c examples/rules.yaml --detach rules
#   skein explain instance rules_cache.3                       # why the third one stays pending
x-sample: &sample
  image: ${IMAGE:-skein-sample}:${TAG:-v1}

services:
  # Instance counts may differ by one between zones. With only one zone, at most one instance runs.
  api:
    <<: *sample
    deploy: { replicas: 4 }
    x-skein:
      spread: [{ across: node.labels.zone, max_skew: 1, min_domains: 2 }]
  # Only on nodes that run api, and at most one per node. With two such nodes, the third instance stays pending.
  cache:
    <<: *sample
    deploy: { replicas: 3 }
    x-skein:
      affinity: [api]
      anti_affinity: [self]
  # Runs on the dedicated node. The constraint selects the node, and the toleration allows the service to run there.
  database:
    <<: *sample
    deploy:
      placement: { constraints: [node.labels.io.skein.exclusive == database] }
    x-skein:
      tolerations: [database]
