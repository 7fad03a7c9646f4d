"""The lab of all Python tests and benchmarks.

Python looks for packages beside the script that it runs, so each folder of scripts has a symbolic link to this one."""
