# Run with `promtool test rules`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: an election is no alert, but a lost quorum is
    interval: 1m
    input_series:
      - { series: 'up{job="relupd",instance="a"}', values: 1x30 }
      - { series: 'relupd_raft_is_leader{job="relupd",instance="a"}', values: 1 0 1 1 0x20 }
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"}) or vector(0)
        eval_time: 1m
        exp_samples: [{ labels: "{}", value: 0 }]
      - expr: count(ALERTS{alertstate="firing"}) or vector(0)
        eval_time: 3m
        exp_samples: [{ labels: "{}", value: 0 }]
      - expr: count(ALERTS{alertname="RelupdQuorumLost",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: a cluster whose daemons are all down has no quorum
    interval: 1m
    input_series:
      - { series: 'up{job="relupd",instance="a"}', values: 1x30 }
      - { series: 'relupd_raft_is_leader{job="relupd",instance="a"}', values: 1x30 }
      - { series: 'up{job="relupd-staging",instance="b"}', values: 0x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"}) or vector(0)
        eval_time: 2m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdQuorumLost",alertstate="firing",job="relupd-staging"})
        eval_time: 2m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: a misnamed job is noticed
    interval: 1m
    input_series:
      - { series: 'up{job="other"}', values: 1x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RelupdNotScraped",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: each problem fires one alert
    interval: 1m
    input_series:
      - { series: 'up{job="relupd",instance="a"}', values: 1x30 }
      - { series: 'relupd_raft_is_leader{job="relupd",instance="a"}', values: 1x30 }
      - { series: 'relupd_lost_nodes{job="relupd",instance="a"}', values: 0 0 1x28 }
      - { series: 'relupd_app_instances{job="relupd",instance="a",app="a",health="failed"}', values: 0 0 1x28 }
      - { series: 'relupd_app_last_rollout{job="relupd",instance="a",app="a",phase="held"}', values: _ _ 1x28 }
      - { series: 'relupd_app_last_rollout{job="relupd",instance="a",app="b",phase="reverted"}', values: _ _ 1x28 }
      - { series: 'relupd_certificate_expiry_timestamp_seconds{job="relupd",instance="a"}', values: 0 2592000 86400x28 }
      - { series: 'relupd_webhook_failing{job="relupd",instance="a",webhook="ops"}', values: 0 0 1x28 }
      - { series: 'relupd_https_certificate_failures{job="relupd",app="a",domain="a"}', values: 0 0 1x28 }
      - { series: 'relupd_https_certificate_expiry_timestamp_seconds{job="relupd",app="a",domain="a",source="acme"}', values: 259200x30 }
      - { series: 'relupd_https_certificate_expiry_timestamp_seconds{job="relupd",app="a",domain="b",source="own"}', values: 259200x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"}) or vector(0)
        eval_time: 1m
        exp_samples: [{ labels: "{}", value: 0 }]
      - expr: count(ALERTS{alertstate="firing"}) or vector(0)
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 8 }]
      - expr: count(ALERTS{alertname="RelupdNodeDown",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdInstanceUnhealthy",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdRolloutNeedsOperator",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdRolledBack",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdCertificateExpiring",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdWebhookFailing",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdHttpsRenewalFailing",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdHttpsCertificateExpiring",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: two VMs that miss each other fire one alert
    interval: 1m
    input_series:
      - { series: 'relupd_app_unconnected_vms{job="relupd",instance="a",app="shop"}', values: 1x30 }
      - { series: 'relupd_app_unconnected_vms{job="relupd",instance="b",app="shop"}', values: 1x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RelupdUnconnectedVms",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: a proxy that is down and a VM near a limit fire for their host only
    interval: 1m
    input_series:
      - { series: 'relupd_app_proxy_down{job="relupd",instance="a",app="shop"}', values: 1x30 }
      - { series: 'relupd_app_proxy_down{job="relupd",instance="b",app="shop"}', values: 0x30 }
      - { series: 'relupd_app_near_vm_limit{job="relupd",instance="a",app="shop"}', values: 1x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"RelupdProxyDown|RelupdNearVmLimit",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: "{}", value: 2 }]
  - name: both sides of a split Mnesia fire one alert
    interval: 1m
    input_series:
      - { series: 'relupd_app_split_mnesia_vms{job="relupd",instance="a",app="shop"}', values: 1x30 }
      - { series: 'relupd_app_split_mnesia_vms{job="relupd",instance="b",app="shop"}', values: 2x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RelupdSplitMnesia",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: a failing site fires one alert until it recovers, and a burst or a quiet site none
    interval: 30s
    input_series:
      - { series: 'relupd_site_requests_total{job="relupd",instance="a",app="shop"}', values: 0+60x40 }
      - { series: 'relupd_site_requests_total{job="relupd",instance="b",app="shop"}', values: 0+60x40 }
      - { series: 'relupd_site_failed_requests_total{job="relupd",instance="a",app="shop"}', values: 0+30x12 360x28 }
      - { series: 'relupd_site_failed_requests_total{job="relupd",instance="b",app="shop"}', values: 0+30x12 360x28 }
      - { series: 'relupd_site_requests_total{job="relupd",instance="a",app="burst"}', values: 0+60x40 }
      - { series: 'relupd_site_failed_requests_total{job="relupd",instance="a",app="burst"}', values: 0x7 60x33 }
      - { series: 'relupd_site_requests_total{job="relupd",instance="a",app="quiet"}', values: 0+3x40 }
      - { series: 'relupd_site_failed_requests_total{job="relupd",instance="a",app="quiet"}', values: 0+1x40 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RelupdSiteFailing",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count(ALERTS{alertname="RelupdSiteFailing"})
        eval_time: 10m
        exp_samples: []
  - name: a site that fails every visitor fires one alert, however quiet it is
    interval: 1m
    input_series:
      - { series: 'relupd_site_requests_total{job="relupd",instance="a",app="quiet"}', values: 0+3x30 }
      - { series: 'relupd_site_failed_requests_total{job="relupd",instance="a",app="quiet"}', values: 0+3x30 }
      - { series: 'relupd_site_requests_total{job="relupd",instance="a",app="busy"}', values: 0+300x30 }
      - { series: 'relupd_site_failed_requests_total{job="relupd",instance="a",app="busy"}', values: 0+300x30 }
    promql_expr_test:
      - expr: count by (app) (ALERTS{alertname=~".*SiteFailing",alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{app="quiet"}', value: 1 }, { labels: '{app="busy"}', value: 1 }]
