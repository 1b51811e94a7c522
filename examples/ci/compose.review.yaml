# Only an operator can delete a named volume, so a review stack uses anonymous ones. They outlast its updates, and
# expire after it is removed.
services:
  web:
    volumes: ["/site/uploads"]
