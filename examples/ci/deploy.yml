# A GitHub workflow that deploys main as the stack shop, and each pull request as a stack review-NUMBER until it is
# closed. Copy it to .github/workflows. Other CI systems need only the same variables and commands.
#
# Create two users, so that a pull request cannot change or read production:
#
#   skein user add production --role deployer --stack shop
#   skein user add review --role deployer --stack 'review-*'
#   skein owner set host shop.example.com --stack shop
#   skein token create production
#   skein token create review
#
# In the repository's settings, create the environments production (limited to main) and review, each with its token as
# the secret SKEIN_TOKEN. Set the variables SKEIN_MASTERS and SKEIN_CLUSTER_PIN, which are printed with a token, and
# SKEIN_CLI_URL, the address of your skein-cli-*.tar.gz. The runner must reach port 7070 of the masters.
name: Deploy

on:
  push:
    branches: [main]
  # GitHub runs no workflow for a pull request with a merge conflict. If you close one, remove its stack yourself.
  pull_request:
    types: [opened, reopened, synchronize, closed]

permissions:
  contents: read

# One run at a time for each stack.
concurrency: deploy-${{ github.event.number || 'main' }}

jobs:
  deploy:
    # Pull requests from forks receive no secrets.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: ${{ github.event_name == 'push' && 'production' || 'review' }}
    env:
      COMPOSE_PROJECT_NAME: ${{ github.event_name == 'push' && 'shop' || format('review-{0}', github.event.number) }}
      COMPOSE_FILE: ${{ github.event_name == 'push' && 'compose.yaml' || 'compose.yaml:compose.review.yaml' }}
      SKEIN_CLI_URL: ${{ vars.SKEIN_CLI_URL }}
      SKEIN_MASTERS: ${{ vars.SKEIN_MASTERS }}
      SKEIN_CLUSTER_PIN: ${{ vars.SKEIN_CLUSTER_PIN }}
      SKEIN_TOKEN: ${{ secrets.SKEIN_TOKEN }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install the CLI
        run: curl -fsSL "$SKEIN_CLI_URL" | tar -xz -C "$RUNNER_TEMP" && echo "$RUNNER_TEMP"/skein-cli-* >>"$GITHUB_PATH"
      - name: Build and deploy
        if: github.event.action != 'closed'
        run: skein compose up --build --wait --remove-orphans
      - name: Remove the review stack
        if: github.event.action == 'closed'
        run: skein compose down --remove-orphans
