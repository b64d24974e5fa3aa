package tabledef

import (
	"slices"
	"strings"
	"testing"
)

const item = "CREATE TABLE `item` (\n  `id` bigint NOT NULL AUTO_INCREMENT,\n  `owner` int NOT NULL,\n  `code` " +
	"char(2) DEFAULT NULL,\n  PRIMARY KEY (`id`),\n" +
	"  UNIQUE KEY `code` (`code`),\n  KEY `owner` (`owner`,`code`),\n  KEY `a,b` (`code`(1)) COMMENT 'x',\n  " +
	"FULLTEXT KEY `t` (`code`)\n) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"

func TestStripPlainIndexes(t *testing.T) {
	slim := StripPlainIndexes(item)
	for _, gone := range []string{"KEY `owner`", "KEY `a,b`"} {
		if strings.Contains(slim, gone) {
			t.Errorf("%s is still there:\n%s", gone, slim)
		}
	}
	want := "  UNIQUE KEY `code` (`code`),\n  FULLTEXT KEY `t` (`code`)\n) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"
	if !strings.HasSuffix(slim, want) {
		t.Errorf("got\n%s\nwant it to end with\n%s", slim, want)
	}
	if got, want := PlainIndexes(item), []string{
		"KEY `owner` (`owner`,`code`)", "KEY `a,b` (`code`(1)) COMMENT 'x'",
	}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
