strewRepository: registry.example/strew
strewTag: "" # the tag of your build; empty: the appVersion of this chart
image: registry.example/server:1
reference: model:v7
# The arguments that give strew.fetch access to the fleet.
access:
  tokenSecret: strew-models
nodeSelector: {}
