apiVersion: v2
name: example
description: A pod that starts once its model has arrived
version: 0.1.0
appVersion: 0.3.0
dependencies:
  - name: strew-fetch
    version: 0.1.0
    repository: file://../strew-fetch
