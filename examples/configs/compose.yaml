# Files that the cluster stores and mounts into containers. Editing app.conf and redeploying triggers a rollout.
#
#   skein stack deploy -c examples/configs/compose.yaml app
#   skein exec app_web -- /skein-sample cat /etc/app.conf
services:
  web:
    image: skein-sample:v1
    configs:
      - source: app
        target: /etc/app.conf
        uid: "1000"
        mode: 0440
      - motto
    user: "1000"
    stop_grace_period: 2s
    deploy:
      replicas: 2
configs:
  app:
    file: ./app.conf
  # The placeholders are expanded for each instance.
  motto:
    content: "{{.Task.Slot}} of {{.Service.Name}}, on {{.Node.Hostname}}\n"
    template_driver: golang
