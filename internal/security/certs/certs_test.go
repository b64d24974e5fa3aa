package certs_test

import (
	"os"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
)

func TestRotationRefusesSkippedSteps(t *testing.T) {
	ca := certstest.NewCA(t)
	a, b := certstest.Issue(t, ca, "a"), certstest.Issue(t, ca, "b")
	for i, step := range []struct {
		err error
		ok  bool
	}{
		{ca.Init(), false},
		{ca.Renew(0, certstest.Issue(t, certstest.NewCA(t), "planted")), false},
		{ca.SwitchCA(0, a), false},
		{ca.AddCA(a), true},
		{ca.RetireCA(a), false},
		{ca.SwitchCA(0, a, b), false},
		{ca.AddCA(b), true},
		{ca.SwitchCA(0, a), true},
		{ca.RetireCA(a, b), false},
		{ca.SwitchCA(0, b), true},
		{ca.RetireCA(a, b), true},
	} {
		if (step.err == nil) != step.ok {
			t.Errorf("step %d: %v", i, step.err)
		}
	}
	if trusted, err := certs.Read(b.CA()); len(trusted) != 1 {
		t.Errorf("%d CAs are trusted: %v", len(trusted), err)
	}
	certstest.Node(t, b, certs.Topo)
}

func FuzzIdentity(f *testing.F) {
	seed, err := os.ReadFile(certstest.Issue(f, certstest.NewCA(f), "a").Cert(certs.Tablet))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		list, _ := certs.Parse(data)
		for _, cert := range list {
			if id, err := certs.IdentityOf(cert); (err == nil) != slices.Contains(certs.Roles(), id.Role) {
				t.Errorf("%v, %v", id, err)
			}
		}
	})
}
