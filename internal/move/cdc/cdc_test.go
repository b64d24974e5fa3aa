package cdc

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
)

// TestMatchesStatement checks that a feed includes the statements that affect its tables and never
// one that contains a password.
func TestMatchesStatement(t *testing.T) {
	for text, want := range map[string][2]bool{ // for all tables, and for item alone
		"ALTER TABLE item ADD x INT":                           {true, true},
		"TRUNCATE shop.item":                                   {true, true},
		"RENAME TABLE other TO item":                           {true, true},
		"CREATE INDEX i ON other (x)":                          {true, false},
		"DROP DATABASE shop":                                   {true, true},
		"UPDATE item SET x = 1":                                {true, true},
		"ALTER TABLE depot.item ADD x INT":                     {},
		"DROP TABLE IF EXISTS `_pelorus_index_1a`":             {},
		"ALTER TABLE `_pelorus_index_1a` RENAME COLUMN a TO b": {},
		"ANALYZE TABLE item":                                   {},
		"CREATE TEMPORARY TABLE item (x INT)":                  {},
		"CREATE USER item IDENTIFIED BY 'update'":              {},
		"GRANT INSERT ON shop.item TO u IDENTIFIED BY 'shop'":  {},
		"SET PASSWORD FOR item = 'update'":                     {},
	} {
		for i, req := range []*changev1.ReadChangesRequest{
			{AllTables: new(true)}, {Tables: []*changev1.TableFilter{{Name: new("item")}}},
		} {
			req.Database = new("shop")
			f, err := NewFilter(req, "-", nil)
			if err != nil {
				t.Fatal(err)
			}
			if got := f.MatchesStatement("shop", text); got != want[i] {
				t.Errorf("%s, for %v: %v", text, req, got)
			}
		}
	}
}
