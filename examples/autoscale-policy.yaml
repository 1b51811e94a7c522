# A standalone autoscaling policy, for testing against recorded demand:
#
#   skein simulate autoscale --policy examples/autoscale-policy.yaml --series demand.csv \
#     --capacity-per-instance 2000 --start-delay 3m --svg demand.svg
#
# In a Compose file, the same keys go under a service's x-skein.autoscale.
min: 1
max: 200
mode: hybrid
targets: { load: 80% }
# Requests per second that one instance serves at 100% load. The simulation uses the value from the
# command line instead.
capacity: 33
down: { window: 5m }
