# Two scheduled jobs.
#
#   skein stack deploy -c examples/cron.yaml cron
#   skein job ls                          # each job's next run time and last result
#   skein job run cron_backup             # runs it now
#   skein job history cron_backup         # the retained runs
#   skein logs cron_backup                # logs of the latest run
#   skein job suspend cron_backup         # no more runs until: skein job resume cron_backup
services:
  backup:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    command: ["--exit-after-ms", "500", "--exit-code", "0"]
    deploy: { mode: replicated-job, replicas: 1 }
    x-skein:
      job: { active_deadline: 10m }
      schedule:
        cron: "30 2 * * mon-fri"    # minute, hour, day of month, month, day of week
        time_zone: Europe/Berlin
        concurrency: forbid         # allow: run both; forbid: skip the new run; replace: delete the old run
        missed: run_once            # after a master outage: run the latest missed time once, or skip
        starting_deadline: 1h
        keep_completed: 5
        keep_failed: 2
  report:
    image: ${IMAGE:-skein-sample}:${TAG:-v1}
    command: ["--exit-after-ms", "500", "--exit-code", "0"]
    deploy: { mode: replicated-job, replicas: 2 }
    x-skein: { schedule: "@weekly", job: { gang: true } }
