apiVersion: v2
name: example
description: A pod that starts once its model has arrived
version: 0.1.0
appVersion: 0.4.0-dev
dependencies:
  - name: strew-fetch
    version: 0.1.0
    repository: file://../strew-fetch
