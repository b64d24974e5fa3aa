package backend

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
)

func TestDoubtfulReads(t *testing.T) {
	sh := &discovery.Shard{Name: "-80", Keyspace: &discovery.Keyspace{Name: "shop"}, Database: &discovery.Database{}}
	v := new(readView)
	// The steps are attempts of one statement, whose queries are a, b and c.
	for i, step := range []struct {
		rows []uint64
		want []string
	}{
		{[]uint64{1, 1, 1}, []string{"a", "b"}},
		{[]uint64{2, 1, 1}, nil}, // b and c were the same before and after a
		{[]uint64{3, 2, 1}, []string{"a"}},
		{[]uint64{3, 2, 2}, []string{"a", "b"}},
	} {
		v.viewAttempt = new(viewAttempt)
		for n, sql := range []string{"a", "b", "c"} {
			v.newRecord(sh, exec.Query{SQL: []byte(sql)}).rows.sum = step.rows[n]
		}
		var got []string
		for _, record := range v.history.advance(v.records)[shardName(sh)] {
			got = append(got, string(record.query.SQL))
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("attempt %d must read %q again, want %q", i+1, got, step.want)
		}
	}
}
