# Follows docs/start/from-source.md on kind: the Dockerfile, the chart, the kubectl plugin and a first PVC.
name: kind
on:
  schedule:
    - cron: "43 2 * * 1"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  first-pvc:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: helm/kind-action@v1
        with: {install_only: true}
      - uses: azure/setup-helm@v4
      - name: Run the page's commands
        run: |
          page=docs/start/from-source.md
          awk '/^#/ {skip = /k3s/} !skip && /^    / {print substr($0, 5)}' "$page" > "$RUNNER_TEMP/page.sh"
          bash -eux "$RUNNER_TEMP/page.sh"
      - name: Write to a PVC, and read it in another pod
        run: |
          awk '/^```yaml/ {on = 1; print "---"; next} /^```/ {on = 0} on' docs/start/getting-started.md > "$RUNNER_TEMP/first.yaml"
          for dates in 1 2; do
            kubectl apply -f "$RUNNER_TEMP/first.yaml"
            kubectl wait --for=condition=Ready pod/writer --timeout=5m
            timeout 60 sh -c "until [ \$(kubectl logs writer | grep -c UTC) = $dates ]; do sleep 1; done"
            kubectl delete pod writer --now
          done
      - if: failure()
        run: |
          kubectl get cairn -o wide
          kubectl logs -n cairn-system -l app.kubernetes.io/name=cairn --all-containers --prefix --tail=50
