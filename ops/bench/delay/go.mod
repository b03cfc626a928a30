module kvorum/ops/bench/delay

go 1.26.0
