name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: echo "steps=$(.ci/nightly --list | jq -Rnc '[inputs]')" >> "$GITHUB_OUTPUT"

  # A job for each step: together they would take longer than a job may.
  step:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    uses: ./.github/workflows/ci.yml
    with:
      nightly-step: ${{ matrix.step }}
