# A job that must succeed before a service starts, and one that runs once on every node.
#
#   skein stack deploy -c examples/job.yaml job
services:
  web:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    ports: [8080]
    depends_on:
      migrate: { condition: service_completed_successfully }
    deploy: { replicas: 2 }
  migrate:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    command: ["--exit-after-ms", "500", "--exit-code", "0"]
    deploy: { mode: replicated-job, replicas: 1 }
  clean:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    command: ["--exit-after-ms", "500", "--exit-code", "0"]
    deploy: { mode: global-job }
