package claim

import (
	"fmt"
	"regexp"
	"testing"
)

func TestMatrixIsComplete(t *testing.T) {
	shape := regexp.MustCompile(fmt.Sprintf("^[%s](  [%[1]s]){%d}$", symbols, len(columns)-1))
	for mode, row := range matrix {
		if !shape.MatchString(row) {
			t.Errorf("the row of %q is malformed", mode)
		}
	}
	for _, c := range columns {
		if matrix[c.mode] == "" {
			t.Errorf("%q has no row", c.mode)
		}
	}
	if Decide(Uses, "a mode of a later release") != Refuse {
		t.Error("an unknown mode is allowed")
	}
}
