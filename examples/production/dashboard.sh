#!/bin/sh
# Simulates an application that prints all readings and alerts. It has a persistent session, and always reconnects.

trap 'kill $!; exit' INT TERM
while true; do
  mosquitto_sub -h localhost -p 8883 --cafile certs/ca.pem -u dashboard -P secret-3 \
    -i dashboard --disable-clean-session -q 1 -t 'plant/#' -t 'alerts/#' -v &
  wait
  sleep 1
done
