#!/bin/sh
# Simulates a device at 127.0.0.77 that publishes a numbered reading every second, until the file `stop` exists.
# It prints each reading, and repeats it until it is acknowledged. It connects for each one, so presence marks it as flapping.

topic=plant/pump-1/reading
reading=0
while [ ! -e stop ]; do
  reading=$((reading + 1))
  echo "$topic $reading"
  until mosquitto_pub -A 127.0.0.77 -h localhost -p 8883 --cafile certs/ca.pem -i pump-1 -u pump-1 -P secret-1 \
    -q 1 --retain -t "$topic" -m "$reading"; do
    sleep 1
  done
  sleep 1
done
