package undo

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
)

func TestReachOf(t *testing.T) {
	shard := catalogtest.Shard(catalogtest.MySQL, "shop", "stock (n)", "price (n)", "chained (n)", "last (n)",
		"through (n) as select n from stock", "calling (n) as select counts()")
	shard.Tables["chained"].Triggers = []catalog.Trigger{
		{Name: "on", Body: "BEGIN DELETE FROM last; UPDATE chained SET n = 1; END"},
	}
	shard.Routines = []*catalog.Routine{
		{Name: "book", Kind: catalog.Procedure, Body: "BEGIN CALL book(); UPDATE stock SET n = 1; END"},
		{Name: "counts", Kind: catalog.Function, Body: "BEGIN REPLACE last VALUES (1); RETURN 1; END"},
		{Name: "hidden", Kind: catalog.Procedure},
	}
	shop := catalog.Merge("shop", shard)
	other := catalog.Merge("other", catalogtest.Shard(catalogtest.MySQL, "other", "log (n)"))
	resolve := func(_ *catalog.Database, qualifier string) (*catalog.Database, error) {
		return map[string]*catalog.Database{"shop": shop, "other": other}[qualifier], nil
	}
	for body, want := range map[string]string{
		"SET NEW.n = REPLACE(NEW.n, 1, (SELECT n FROM price))":                       "",
		"BEGIN SELECT n INTO @n FROM price; UPDATE `stock` SET n = NEW.price; END":   "shop.stock",
		"IF NEW.n > 0 THEN CALL BOOK(); END IF":                                      "shop.stock",
		"UPDATE through SET n = 1":                                                   "shop.stock",
		"SET NEW.n = (SELECT n FROM calling)":                                        "shop.last",
		"INSERT chained VALUES (1)":                                                  "shop.chained shop.last",
		"INSERT INTO other . log VALUES (1)":                                         "other.log",
		"CALL hidden()":                                                              "unknown",
		"DELETE FROM mysql.db":                                                       "unknown",
		"BEGIN SET @@session.FOREIGN_KEY_CHECKS = 1; DELETE FROM stock WHERE n; END": "shop.stock unknown",
	} {
		r, err := reachOf(shop, catalog.Trigger{Name: "x", Body: body}, resolve)
		var got []string
		for _, target := range r.targets {
			got = append(got, target.String())
		}
		if r.unknown != "" {
			got = append(got, "unknown")
		}
		slices.Sort(got)
		if strings.Join(got, " ") != want || err != nil {
			t.Errorf("%s: got %v and %v, want %q", body, got, err, want)
		}
	}
}
