package tabledef

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const item = "CREATE TABLE `item` (\n  `id` bigint NOT NULL AUTO_INCREMENT,\n  `owner` int NOT NULL,\n  `code` " +
	"char(2) DEFAULT NULL,\n  PRIMARY KEY (`id`),\n" +
	"  UNIQUE KEY `code` (`code`),\n  KEY `owner` (`owner`,`code`),\n  KEY `a,b` (`code`(1)) COMMENT 'x',\n  " +
	"FULLTEXT KEY `t` (`code`)\n) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"

func TestStripDeferredIndexes(t *testing.T) {
	slim := StripDeferredIndexes(item)
	for _, gone := range []string{"KEY `owner`", "KEY `a,b`"} {
		if strings.Contains(slim, gone) {
			t.Errorf("%s is still there:\n%s", gone, slim)
		}
	}
	want := "  UNIQUE KEY `code` (`code`),\n  FULLTEXT KEY `t` (`code`)\n) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"
	if !strings.HasSuffix(slim, want) {
		t.Errorf("got\n%s\nwant it to end with\n%s", slim, want)
	}
	if got, want := MissingIndexes(DeferredIndexes(item), slim), []string{
		"ADD KEY `owner` (`owner`,`code`)", "ADD KEY `a,b` (`code`(1)) COMMENT 'x'",
	}; !slices.Equal(got, want) {
		t.Errorf("missing %q, want %q", got, want)
	}
	if got := MissingIndexes(item, item); got != nil {
		t.Errorf("got missing indexes %q, want none", got)
	}
}

// TestRequiredIndexesAreKept checks that a definition is unchanged if a foreign key or an
// AUTO_INCREMENT column needs one of its indexes.
func TestRequiredIndexesAreKept(t *testing.T) {
	for _, definition := range []string{
		strings.Replace(item, "  PRIMARY KEY (`id`),\n", "  KEY `id` (`id`),\n", 1),
		strings.Replace(item, "\n)", ",\n  CONSTRAINT `c` FOREIGN KEY (`owner`) REFERENCES `owner` (`id`)\n)", 1),
		"CREATE ALGORITHM=UNDEFINED VIEW `v` AS select 1",
	} {
		if got := StripDeferredIndexes(definition); got != definition {
			t.Errorf("got\n%s\nof\n%s", got, definition)
		}
	}
}

// emptyServer stands for a server on which no table exists.
type emptyServer struct{ Conn }

func (emptyServer) QueryAll(context.Context, string) ([]wire.Column, [][]client.Value, error) {
	return nil, nil, wire.Errorf(errno.NoSuchTable, "no such table")
}

func TestIndexPlanSkipsTableDroppedOnSource(t *testing.T) {
	plan, err := PlanIndexesFromSource(t.Context(), emptyServer{}, "shop", nil, "shop", []string{"item"})
	if err != nil || len(plan) > 0 {
		t.Errorf("got %q, %v", plan, err)
	}
}
