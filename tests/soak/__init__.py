"""`make soak`: the tests with the mark `soak`, in named parts whose results are kept for each commit."""
