"""`make soak`: the tests with the mark `soak`, in named parts whose results last until their inputs change."""
