package movement

import (
	"io"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

func TestKeptKeysError(t *testing.T) {
	duplicate := errcode.New(errcode.CrossShardDuplicate, "secret", "mail")
	tooLarge := errcode.New(errcode.Unsupported, "checking so many rows", "use fewer")
	for name, c := range map[string]struct {
		cause                  error
		isCancel, force, fails bool
	}{
		"complete with duplicates":        {cause: duplicate, fails: true},
		"forced complete with duplicates": {cause: duplicate, force: true, fails: true},
		"complete without a scan":         {cause: tooLarge, fails: true},
		"forced complete without a scan":  {cause: tooLarge, force: true},
		"complete loses a connection":     {cause: io.EOF, fails: true},
		"cancel with duplicates":          {cause: duplicate, isCancel: true},
		"cancel loses a connection":       {cause: io.EOF, isCancel: true, fails: true},
		"forced cancel":                   {cause: io.EOF, isCancel: true, force: true},
	} {
		err := keptKeysError("table t", c.cause, c.isCancel, c.force)
		if (err != nil) != c.fails || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
