# SPDX-License-Identifier: MIT OR Apache-2.0
kind <- commandArgs(TRUE)
note <- sample(1e6, 1)
notes <- c()
if (kind == "tempfile") path <- tempfile()
if (kind == "cluster") workers <- parallel::makeCluster(2)
for (step in 1:9) {
    while (!file.exists(paste0("ask", step))) Sys.sleep(8)
    notes <- switch(kind,
        plain = c(notes, median(rep(note, 3))),
        tempfile = { write(note, path, append = TRUE); scan(path, quiet = TRUE) },
        cluster = parallel::clusterCall(workers, abs, c(notes, -note))[[2]])
    cat(sprintf("%d: %d %d\n", sum(notes == note), note, Sys.getpid()))
}
