# Priority-based preemption and disruption budgets.
#
# Licenses are the scarce resource, so that this works on any machine: start each agent with --resource licence=1.
#
#   skein stack deploy -c examples/disruption.yaml disruption
#   skein service scale disruption_urgent=2         # preempts two batch instances, which stay pending
#   skein service ps disruption_batch
#   skein service scale disruption_urgent=0         # batch returns to full size
#
# During a rollout, a drain or rebalancing, at least three web instances keep serving:
#
#   skein node drain n2
#   skein node activate n2                          # instances do not move back automatically
#   skein rebalance
x-sample: &sample
  image: ${IMAGE:-skein-sample}:${TAG:-v1}

services:
  web:
    <<: *sample
    ports: ["8080"]
    deploy: { replicas: 4, update_config: { order: start-first } }
    x-skein:
      disruption: { min_available: 3 }
  batch:
    <<: *sample
    deploy: { replicas: 3 }
    x-skein:
      priority: 20
      devices: { licence: 1 }
      disruption: { max_unavailable: 2 }
  # Its priority exceeds batch's by more than 10, so it can preempt batch.
  urgent:
    <<: *sample
    deploy: { replicas: 0 }
    x-skein:
      priority: 80
      devices: { licence: 1 }
