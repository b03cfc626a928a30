module kvorum/ops/bench/delay

go 1.27
