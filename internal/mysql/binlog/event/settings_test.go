package event

import (
	"bytes"
	"testing"
)

func TestEditTurnsPrimaryKeyCheckOff(t *testing.T) {
	logged := []byte{varTimestampMode, 1, varPrimaryKey, 1, varEncryption, 1}
	want := []byte{varTimestampMode, 1, varPrimaryKey, 0, varEncryption, 1}
	if got := (SettingsEdit{NoPrimaryKeyCheck: true}).Apply(logged); !bytes.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
