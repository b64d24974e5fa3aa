package doctor

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestCheckDatabases(t *testing.T) {
	database := func(name string, home byte, extra ...string) *topo.Database {
		return &topo.Database{Name: name, Keyspace: "shop", DBName: name, Record: &topov1.Database{
			Home: []byte{home}, State: topov1.DatabaseState_DATABASE_STATE_SERVING.Enum(), ExtraShards: extra,
		}}
	}
	stable := []*topo.Database{
		database("shop", 0), database("Here", 1), database("lost", 1), database("away", 0x90),
		database("left", 0x90), database("arriving", 0x90, "-80"),
	}
	before := append(slices.Clone(stable), database("dropped", 1))
	after := append(slices.Clone(stable), database("created", 1))
	onServer := []string{"mysql", "_pelorus", "shop", "here", "left", "arriving", "dropped", "foreign"}
	f := new(Findings)
	f.CheckDatabases("shop", "-80", onServer, before, after)
	var got []string
	for _, finding := range f.List {
		_, names, _ := strings.Cut(finding.GetMessage(), ": ")
		got = append(got, finding.GetCode()+" "+names)
	}
	want := []string{"database_missing lost", "database_stray left", "database_unmanaged foreign"}
	if !slices.Equal(got, want) {
		t.Errorf("the findings are %q, want %q", got, want)
	}
}
