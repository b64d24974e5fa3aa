package external

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

func TestParseURL(t *testing.T) {
	for _, c := range []struct {
		url   string
		hasCA bool
		want  string
	}{
		{"mysql://ann@db.example.com/shop", false, "ann db.example.com:3306 VERIFY_IDENTITY [shop]"},
		{"mariadb://a%40b@[::1]:3307/shop,my%20wiki", false, "a@b [::1]:3307 PREFERRED [shop my wiki]"},
		{"mysql://ann@localhost", true, "ann localhost:3306 VERIFY_IDENTITY []"},
		{"mysql://ann@10.0.0.9/shop?ssl-mode=verify-ca", true, "ann 10.0.0.9:3306 VERIFY_CA [shop]"},
		{"mysql://ann@10.0.0.9/shop?ssl-mode=DISABLED", false, "ann 10.0.0.9:3306 DISABLED [shop]"},
		{"mysql://ann:secret@db/shop", false, "--password-file"},
		{"mysql://ann:secret%@db/shop", false, "must have the form"},
		{"postgres://ann@db/shop", false, "must have the form"},
		{"mysql://db/shop", false, "needs a user"},
		{"mysql://ann@db:70000/shop", false, "port"},
		{"mysql://ann@db/shop,shop", false, "repeated"},
		{"mysql://ann@db/shop?tls=true", false, "the only option"},
		{"mysql://ann@db/shop?ssl-mode=unspecified", false, "ssl-mode must be"},
		{"mysql://ann@db/shop?ssl-mode=VERIFY_CA", false, "needs --source-ca"},
		{"mysql://ann@db/shop?ssl-mode=REQUIRED", true, "would ignore"},
	} {
		server, databases, err := ParseURL(c.url, c.hasCA)
		got := fmt.Sprint(server.GetUser(), " ", Addr(server), " ",
			strings.TrimPrefix(server.GetTls().String(), "EXTERNAL_TLS_"), " ", databases)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) || strings.Contains(got, "secret") {
			t.Errorf("%s gives %q, want %q", c.url, got, c.want)
		}
	}
}

func FuzzParseURL(f *testing.F) {
	f.Add("mysql://ann@db.example.com:3306/shop,wiki?ssl-mode=VERIFY_CA", true)
	f.Fuzz(func(t *testing.T, text string, hasCA bool) {
		server, _, err := ParseURL(text, hasCA)
		if err == nil && (server.GetUser() == "" || server.GetHost() == "" || server.GetPort() == 0) {
			t.Errorf("%q gives %v", text, server)
		}
	})
}

func TestPasswordFollowsRotation(t *testing.T) {
	app, stream := credentials.Login{Password: "a"}, credentials.Login{Password: "s"}
	sealed, err := Seal("secret", app, stream)
	if err != nil || strings.Contains(fmt.Sprintf("%s", sealed.GetList()), "secret") {
		t.Fatalf("%q, %v", sealed, err)
	}
	server := &topov1.ExternalServer{SealedPasswords: sealed}
	for _, holder := range []credentials.Login{app, stream, {Password: "new", Previous: "s"}} {
		if password, err := Password(server, holder); password != "secret" || err != nil {
			t.Errorf("%q, %v", password, err)
		}
	}
	if _, err := Password(server, credentials.Login{Password: "new"}); !errors.Is(err, ErrSealed) {
		t.Errorf("a stranger gets %v", err)
	}
}
