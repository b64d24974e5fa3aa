# Filters the output of "go test -v" for "make table". Prints test messages as they arrive, and
# then the fault table in Markdown.
/table: \| / { row = $0; sub(/^.*table: /, "", row); rows = rows row "\n" }
/_test\.go:|^(ok|FAIL|---|panic)/ { print; fflush(); detail = /round with the longest downtime/; next }
detail { print }
END {
	if (rows == "") exit
	print "\nWrite downtime in seconds: the longest time without an acknowledged write on any shard."
	print "Load is the highest load average sampled between rounds. Measure on an idle machine.\n"
	print "| flavor | fault | rounds | median | maximum | target | maximum after the fault | rows | lost " \
		"| unknown outcomes (maximum per connection) | rolled back | s/round | load |"
	print "|---|---|---|---|---|---|---|---|---|---|---|---|---|"
	printf "%s", rows
}
