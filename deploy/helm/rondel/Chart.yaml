apiVersion: v2
name: rondel
description: A cluster of Rondel, a distributed key-value store
type: application
version: 0.1.7
appVersion: 0.1.7
