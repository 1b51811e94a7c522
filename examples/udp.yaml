# UDP load balancing: every node listens on a published UDP port.
#
#   skein stack deploy -c examples/udp.yaml udp
#   skein exec udp_echo -- /skein-sample ask echo:5353 hello     # prints: echo-1: hello
#
# All datagrams from one source go to the same instance until both sides are idle or the instance is removed.
services:
  echo:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    environment: { UDP_PORT: "5353" }
    ports: ["8053:5353/udp"]
    deploy: { replicas: 2 }
