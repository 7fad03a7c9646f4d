#!/bin/sh
# Fails if a program needs newer libraries than RHEL 9 has (glibc 2.34 and GCC 11): check-libraries.sh PROGRAM...
set -eu
status=0
for program in "$@"; do
    needs=$(objdump --private-headers "$program")
    for floor in GLIBC_2.34 GLIBCXX_3.4.29 CXXABI_1.3.13; do
        newest=$(echo "$floor $needs" | grep -oE "${floor%_*}_[0-9A-Z_.]+" | sort -V | tail -n 1)
        if [ "$newest" != "$floor" ]; then
            echo "$program needs $newest, but must start with $floor. Avoid these symbols:" >&2
            objdump --dynamic-syms "$program" | grep -F "$newest" >&2 || true
            status=1
        fi
    done
done
exit "$status"
