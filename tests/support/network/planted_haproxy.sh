#!/bin/bash
# Stands before the real haproxy on the PATH, and spoils each line with one of the planted words.
# The address is for a line that belongs to no object.
for each; do
  if [[ $each == *.cfg ]]; then
    sed 's/.*\(planted\|203\.0\.113\.99\).*/  no-such-keyword/' "$each" >spoiled.cfg
    each=spoiled.cfg
  fi
  arguments+=("$each")
done
PATH=${PATH#*:} exec haproxy "${arguments[@]}"
