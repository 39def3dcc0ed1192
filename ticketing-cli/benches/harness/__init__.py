"""The servers, measurements and reports behind performance.py."""
