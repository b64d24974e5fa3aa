package schema

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestSameTokens(t *testing.T) {
	const sent = " /* app */ TRUNCATE /*!100000 TABLE */ a /*!999999 x */ ;"
	for logged, want := range map[string]bool{
		"/* app */ TRUNCATE /*!100000 TABLE */ a /* 999999 x */": true,
		"TRUNCATE TABLE b":    false,
		"TRUNCATE TABLE a, b": false,
	} {
		if got := sameTokens([]byte(logged), []byte(sent), parse.Mode{MariaDB: true, Version: 10_11_00}); got != want {
			t.Errorf("%s: got %v", logged, got)
		}
	}
}
