"""What every process needs: logging, metrics, exit codes, child processes and the run directory."""
