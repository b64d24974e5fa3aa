package meta

import (
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestRemoteError(t *testing.T) {
	duplicate := wire.Errorf(errno.DuplicateEntry, "Duplicate entry")
	for _, tt := range []struct {
		name   string
		cause  error
		number uint16
		state  string
	}{
		{"no code", errors.New("a row with 'PLR2020: ' and '(error 1062)'"), errno.Unknown, "HY000"},
		{"code", errcode.New(errcode.NotOnline, "no key"), errno.AlterNotSupported, "0A000"},
		{"rejected row", errcode.Wrap(errcode.RowDoesNotFit, duplicate, "id = 1", "t"), errno.DuplicateEntry, "23000"},
		{"the control node's deadlock", wire.Errorf(errno.Deadlock, "Deadlock found"), errno.Unknown, "HY000"},
	} {
		sent := fmt.Errorf("migration shop.m: %w", tt.cause)
		got := backend.ToMySQLError(RemoteError(apierr.FromProto(apierr.ToProto(sent))))
		want := wire.MySQLError{Errno: tt.number, State: tt.state, Message: sent.Error()}
		if !reflect.DeepEqual(*got, want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, &want)
		}
	}
}
