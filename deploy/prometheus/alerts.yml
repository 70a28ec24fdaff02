# Alert rules for relupd. They expect a scrape job whose name starts with "relupd" for each cluster.
groups:
  - name: relupd
    rules:
      # A cluster without a quorum cannot send a webhook.
      - alert: RelupdQuorumLost
        expr: max by (job) (up{job=~"relupd.*"}) unless max by (job) (relupd_raft_is_leader) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader, so it cannot deploy or roll back. Run relupctl status on a host."
      - alert: RelupdNotScraped
        expr: absent(up{job=~"relupd.*"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No scrape job is named relupd, so no other relupd alert can fire.
      - alert: RelupdNodeDown
        expr: min by (job) (relupd_lost_nodes) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.job }} is unreachable and not drained."
      # The window is shorter than the wait, so that a single burst does not fire it.
      - alert: RelupdSiteFailing
        expr: >
          sum by (job, app) (increase(relupd_site_failed_requests_total[2m])) >= 10
          and sum by (job, app) (rate(relupd_site_failed_requests_total[2m]))
          / sum by (job, app) (rate(relupd_site_requests_total[2m])) >= 0.05
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "Visitors of {{ $labels.app }} get errors. Run relupctl status."
      - alert: RelupdQuietSiteFailing
        expr: >
          sum by (job, app) (increase(relupd_site_failed_requests_total[10m])) >= 10
          and sum by (job, app) (rate(relupd_site_failed_requests_total[10m]))
          / sum by (job, app) (rate(relupd_site_requests_total[10m])) >= 0.5
          unless on (job, app) max_over_time(ALERTS{alertname="RelupdSiteFailing", alertstate="firing"}[15m])
        for: 12m
        labels: { severity: critical }
        annotations:
          summary: "Most visitors of {{ $labels.app }} get errors. Run relupctl status."
      - alert: RelupdInstanceUnhealthy
        expr: max by (job, app) (relupd_app_instances{health="failed"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "An instance of {{ $labels.app }} is unhealthy."
      - alert: RelupdProxyDown
        expr: relupd_app_proxy_down == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The proxy on {{ $labels.instance }} does not listen for {{ $labels.app }}. Run relupctl status."
      - alert: RelupdNearVmLimit
        expr: relupd_app_near_vm_limit == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app }} on {{ $labels.instance }} is running out of atoms, processes or ports. Run relupctl status."
      - alert: RelupdUnconnectedVms
        expr: max by (job, app) (relupd_app_unconnected_vms) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Some VMs of {{ $labels.app }} are not connected to each other. Run relupctl app peers."
      - alert: RelupdSplitMnesia
        expr: max by (job, app) (relupd_app_split_mnesia_vms) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The Mnesia database of {{ $labels.app }} is split, so its copies diverge. Run relupctl status."
      - alert: RelupdRolloutNeedsOperator
        expr: max by (job, app) (relupd_app_last_rollout{phase=~"needs-operator|held"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "The last rollout of {{ $labels.app }} needs an operator. Run relupctl rollout show."
      - alert: RelupdRolledBack
        expr: max by (job, app) (relupd_app_last_rollout{phase="reverted"}) == 1
        labels: { severity: warning }
        annotations:
          summary: "The last rollout of {{ $labels.app }} was rolled back."
      - alert: RelupdCertificateExpiring
        expr: (relupd_certificate_expiry_timestamp_seconds > 0) - time() < 7 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} was not renewed, and expires within a week."
      - alert: RelupdHttpsRenewalFailing
        expr: max by (job, app, domain) (relupd_https_certificate_failures) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "relupd cannot get a certificate for {{ $labels.domain }}. Run relupctl app certificate list."
      - alert: RelupdHttpsCertificateExpiring
        expr: >-
          max by (job, app, domain) (relupd_https_certificate_expiry_timestamp_seconds{source="own"}) - time() < 21 * 86400
          or max by (job, app, domain) (relupd_https_certificate_expiry_timestamp_seconds) - time() < 86400
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The certificate for {{ $labels.domain }} expires soon. Run relupctl app certificate list."
      - alert: RelupdWebhookFailing
        expr: max by (job, webhook) (relupd_webhook_failing) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Deliveries to webhook {{ $labels.webhook }} fail. Run relupctl notify list."
