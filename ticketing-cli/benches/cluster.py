#!/usr/bin/env python3
"""Prints the cluster benchmarks. Takes the options of performance.py."""

import sys

from performance import main

if __name__ == "__main__":
    main(["--nodes", "--print", *sys.argv[1:]])
