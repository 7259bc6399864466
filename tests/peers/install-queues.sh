#!/bin/sh
# Unpacks RabbitMQ and NATS into a directory, for the option `--peers` of the benchmarks bench and shared_queue.
# It needs micromamba and Debian's package lists, but no root, and it starts no service.
set -eu

directory=${1:?usage: install-queues.sh DIRECTORY}
mkdir -p "$directory"
cd "$directory"

# Debian 12 has RabbitMQ 3.10, in which an MQTT connection costs much more than since 3.12.
micromamba create --yes --quiet --override-channels --channel=conda-forge --prefix "$PWD/rabbitmq" rabbitmq-server=4.2.5

apt-get download nats-server
dpkg-deb --extract nats-server_*.deb nats
rm nats-server_*.deb
