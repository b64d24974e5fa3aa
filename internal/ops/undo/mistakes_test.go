package undo

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
)

func TestNewestWithinOneSecond(t *testing.T) {
	at := func(id, kind string, milliseconds int64) *undov1.Mistake {
		return &undov1.Mistake{Id: &id, Kind: &kind, Time: timestamppb.New(time.UnixMilli(milliseconds))}
	}
	list := []*undov1.Mistake{
		at("alter", migrationKind, 5300), at("drop", "DROP TABLE", 5900), at("next", transactionKind, 6000),
		at("delete", transactionKind, 5000), at("previous", transactionKind, 4000),
	}
	sortMistakes(list, true)
	var ids []string
	for _, m := range list {
		ids = append(ids, m.GetId())
	}
	if got, want := strings.Join(ids, " "), "next drop delete alter previous"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
