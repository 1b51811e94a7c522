# Alert rules, routes and receivers.
#
#   skein secret set pager_token
#   skein alert apply -f examples/alerts.yaml
#   skein alert test pager
#
# The default rules remain enabled; skein alert rules lists them. docs/operate/alerts.md explains all keys.

# Added to every alert so that receivers can distinguish clusters.
labels:
  cluster: shop

# Default rules to disable.
disabled: [LeaderFlapping]

rules:
  # expr uses a subset of PromQL. Each element of its result is an alert.
  - alert: ErrorRatio
    expr: |
      skein_service_error_ratio > 0.05
        and skein_service_request_rate > 1
    for: 2m
    severity: critical
    annotations:
      summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} fail"

  - alert: SlowAnswers
    expr: avg_over_time(skein_service_latency_seconds{quantile="0.95"}[5m]) > 0.5
    for: 5m
    keep_firing_for: 5m
    severity: warning
    labels:
      team: web
    annotations:
      summary: "{{ $labels.service }} answers slowly: p95 is {{ $value | humanizeDuration }}"

  # This rule overrides the default rule of the same name.
  - alert: ServiceBelowDesired
    expr: skein_service_missing > 0
    for: 5m
    severity: critical
    annotations:
      summary: "{{ $labels.service }} lacks {{ $value }} ready instances"

route:
  receiver: team
  group_by: [alertname, service]
  group_wait: 30s
  group_interval: 5m
  repeat_interval: 4h
  routes:
    # Heartbeat always fires. Send it to a service that pages you when it stops arriving.
    - matchers: [alertname="Heartbeat"]
      receiver: watchdog
      group_wait: 0s
      repeat_interval: 1m
    # Every alert also goes to an existing Alertmanager.
    - matchers: [alertname=~".+"]
      receiver: alertmanager
      continue: true
    - matchers: [severity="critical"]
      receiver: pager
    # The top-level receiver gets only the alerts that match no route, not even one with continue.
    - matchers: [severity!="none"]
      receiver: team

receivers:
  - name: team
    email:
      host: mail.example.org
      from: Skein <skein@example.org>
      to: [team@example.org]
      username: skein
      # Or password_secret: mail_password, after skein secret set mail_password
      password_file: /etc/skein/credentials/mail-password
  - name: pager
    webhook:
      url: https://pager.example.org/hook
      headers:
        Authorization: "Bearer {{secret:pager_token}}"
  - name: alertmanager
    alertmanager:
      urls: [https://alertmanager.example.org:9093]
  - name: watchdog
    exec:
      # An executable in the directory that the masters allow: --alert-programs /etc/skein/alerts
      command: [/etc/skein/alerts/ping]
    send_resolved: false
    timeout: 5s

inhibit:
  # While a node is down, warnings about the same node are suppressed.
  - source: [alertname="NodeDown"]
    target: [severity="warning"]
    equal: [node]
