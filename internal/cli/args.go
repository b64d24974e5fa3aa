package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// readableFile checks that path exists and is not a directory, and returns its absolute path.
func readableFile(path string) (string, error) {
	st, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if st.IsDir() {
		return "", fmt.Errorf("%s is a directory", path)
	}
	return filepath.Abs(path)
}

// keyRangeList matches a list of key ranges that starts with a hyphen, such as -40,40-80. The flag
// parser would mistake it for flags.
var keyRangeList = regexp.MustCompile(`^-[0-9a-fA-F]+(,[0-9a-fA-F]*-[0-9a-fA-F]*)*$`)

// escapeKeyRanges moves such an argument of add-shards after "--", which ends flag parsing.
func escapeKeyRanges(args []string) []string {
	at := slices.Index(args, "add-shards")
	if at < 0 || slices.Contains(args, "--") {
		return args
	}
	var rest, moved []string
	for i, a := range args {
		value := i > 0 && strings.HasPrefix(args[i-1], "--") && !strings.Contains(args[i-1], "=")
		if i > at && !value && keyRangeList.MatchString(a) {
			moved = append(moved, a)
		} else {
			rest = append(rest, a)
		}
	}
	if len(moved) == 0 {
		return args
	}
	return append(append(rest, "--"), moved...)
}
