# The labels that each setup gives a process, and the `preset` or `config` that it needs. `$release` and `$hash` both
# change with a deploy, but only `$release` appears in a release label.
name: static targets
labels: job="$service", instance="$process"
---
name: Prometheus Operator
labels: job="$service", namespace="live", service="$service", container="app", endpoint="http", instance="$process", pod="$process"
---
name: Helm chart with a Rollout
labels: >-
  job="kubernetes-pods", namespace="live", instance="$process", pod="$process", node="$process",
  app_kubernetes_io_name="$service", app_kubernetes_io_instance="$service", app_kubernetes_io_version="$release",
  helm_sh_chart="$release", rollouts_pod_template_hash="$release"
---
name: StatefulSet
labels: >-
  job="kubernetes-pods", app="$service", instance="$process", pod="$process", controller_revision_hash="$hash",
  statefulset_kubernetes_io_pod_name="$process", apps_kubernetes_io_pod_index="$process"
---
name: DaemonSet
labels: >-
  job="kubernetes-pods", app="$service", instance="$process", pod="$process", controller_revision_hash="$hash",
  pod_template_generation="$release"
---
name: Job
labels: >-
  job="kubernetes-pods", app="$service", instance="$process", pod="$process", job_name="$process",
  controller_uid="$process", batch_kubernetes_io_job_name="$process", batch_kubernetes_io_controller_uid="$process",
  batch_kubernetes_io_job_completion_index="$process"
---
name: Istio
preset: istio
labels: >-
  job="kubernetes-pods", app="$service", instance="$process", pod="$process", pod_template_hash="$hash",
  version="$release", service_istio_io_canonical_name="$service", service_istio_io_canonical_revision="$release"
---
name: promoted OTLP attributes
preset: otlp
labels: >-
  job="app", k8s_namespace_name="$service", instance="$process", service_instance_id="$process",
  k8s_pod_name="$process", k8s_job_name="$process", host_name="$process", cloud_availability_zone="$process",
  service_version="$release", k8s_replicaset_name="$release"
---
name: ECS with a sidecar collector
preset: ecs
labels: >-
  job="app", instance="localhost:9000", aws_ecs_cluster_arn="live", aws_ecs_task_family="$service",
  aws_ecs_task_revision="$release", aws_ecs_task_arn="$process", aws_ecs_task_id="$process",
  aws_log_stream_arns="$process", aws_log_stream_names="$process", service_instance_id="$process",
  host_name="$process", cloud_availability_zone="$process"
---
name: Fly.io
preset: fly
labels: app="$service", region="ams", instance="$process", host="$process"
---
name: a team's own labels
config: "{processLabels+: ['zone'], releaseLabels+: ['git_sha'], serviceLabels+: ['team']}"
labels: job="app", team="$service", instance="$process", zone="$process", git_sha="$release"
