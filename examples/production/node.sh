#!/bin/sh
# Runs the node with this number, as a service manager would: it waits for the previous process to exit, and keeps the log.

exec flock --no-fork "data/node-$1.lock" rollcall serve --config "node-$1.toml" 2>>"node-$1.log"
