package cdc

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestCheckNewKeys(t *testing.T) {
	const key = "FOREIGN KEY (p) REFERENCES parent (id)"
	for text, isRefused := range map[string]bool{
		"CREATE TABLE item (p INT, " + key + " ON DELETE CASCADE)":                          true,
		"ALTER TABLE item ADD p INT REFERENCES parent (id) ON DELETE SET NULL":              true,
		"/* pelorus:change keys */ ALTER TABLE shop.item ADD " + key + " ON UPDATE CASCADE": true,
		"ALTER TABLE item ADD " + key + " ON DELETE RESTRICT":                               false,
		"ALTER TABLE depot.item ADD " + key + " ON DELETE CASCADE":                          false,
		"ALTER TABLE other ADD FOREIGN KEY (p) REFERENCES item (id) ON DELETE CASCADE":      false,
	} {
		for _, refuses := range []bool{true, false} {
			f, err := NewFilter(&changev1.ReadChangesRequest{
				Database: new("shop"), Tables: []*changev1.TableFilter{{Name: new("item")}}, RefusesCascades: &refuses,
			}, "-", nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := f.CheckNewKeys("shop", text, parse.Mode{}); errors.Is(err, ErrFilter) != (isRefused && refuses) {
				t.Errorf("%s, with refuses_cascades = %t: %v", text, refuses, err)
			}
		}
	}
}
