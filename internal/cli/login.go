package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/filelock"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/access"
)

const (
	// renewBefore is how long before its end an ID token is renewed.
	renewBefore = time.Minute
	// loginTimeout limits the wait for the user, and loginCallTimeout a request.
	loginTimeout, loginCallTimeout = 30 * time.Minute, 30 * time.Second
)

// savedLogin is the content of the file at loginPath.
type savedLogin struct {
	IDToken      string    `json:"id_token"`
	RefreshToken string    `json:"refresh_token,omitempty"`
	Expires      time.Time `json:"expires"`
}

// loginPath returns the file of the login. Each address has its own, so that one cluster never
// receives the token of another.
func (a *app) loginPath() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "pelorus", "logins", url.QueryEscape(a.ControlAddr)+".json"), err
}

func readLogin(path string) (login savedLogin, _ error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &login)
	}
	return login, err
}

func writeLogin(path string, result access.LoginResult) error {
	text, err := json.Marshal(savedLogin{
		IDToken: result.IDToken, RefreshToken: result.RefreshToken,
		Expires: time.Now().Add(time.Duration(result.ExpiresIn) * time.Second),
	})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, text, 0o600)
}

// savedToken returns the ID token of the user's login, or "". A login that has ended causes only a
// warning, because the control node may need none.
func (a *app) savedToken(ctx context.Context) string {
	path, err := a.loginPath()
	if err != nil {
		return ""
	}
	login, err := readLogin(path)
	if err != nil {
		return ""
	}
	if time.Until(login.Expires) > renewBefore {
		return login.IDToken
	}
	token, err := a.renewLogin(ctx, path)
	if err == nil {
		return token
	}
	if time.Now().Before(login.Expires) {
		return login.IDToken
	}
	a.warn(fmt.Sprintf("the login has expired and cannot be renewed: %v; run pelorus security login", err))
	return ""
}

func (a *app) renewLogin(ctx context.Context, path string) (token string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, loginCallTimeout)
	defer cancel()
	// An issuer may end the session if two commands use the same refresh token.
	lock, err := filelock.Acquire(ctx, path+".lock", 0o600)
	if err != nil {
		return "", err
	}
	defer func() { _ = lock.Unlock() }() // the end of the process releases it too
	login, err := readLogin(path)
	switch {
	case err != nil || time.Until(login.Expires) > renewBefore:
		return login.IDToken, err
	case login.RefreshToken == "":
		return "", errors.New("the issuer gave no refresh token")
	}
	var result access.LoginResult
	grant := access.LoginGrant{RefreshToken: login.RefreshToken}
	if err := a.callLogin(ctx, "/login/token", grant, &result); err != nil {
		return "", err
	}
	return result.IDToken, writeLogin(path, result)
}

// callLogin posts to a path of access.Login.
func (a *app) callLogin(ctx context.Context, path string, request, response any) error {
	ctx, cancel := context.WithTimeout(ctx, loginCallTimeout)
	defer cancel()
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, a.controlURL()+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	client, _, err := controlHTTP{a}.credentials(req.URL)
	if err != nil {
		return err
	}
	if !(controlHTTP{a}).isPrivate(client, req.URL) {
		return errWithoutTLS(req.URL)
	}
	res, err := client.Do(req)
	if err != nil {
		return connect.NewError(connect.CodeUnavailable, err)
	}
	defer res.Body.Close()
	decoder := json.NewDecoder(io.LimitReader(res.Body, 1<<20))
	if res.StatusCode == http.StatusOK {
		return decoder.Decode(response)
	}
	problem := struct {
		Code    connect.Code
		Message string
	}{connect.CodeUnknown, "the control node has answered " + res.Status}
	_ = decoder.Decode(&problem) // a proxy may have sent a page instead
	return connect.NewError(problem.Code, errors.New(problem.Message))
}

// awaitLogin polls until the user has confirmed the code at the issuer.
func (a *app) awaitLogin(ctx context.Context, start access.LoginStart) (access.LoginResult, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	interval := time.Duration(start.Interval) * time.Second
	for {
		var result access.LoginResult
		if err := retry.Sleep(ctx, interval); err != nil {
			return result, fmt.Errorf("wait for the confirmation of the code: %w", err)
		}
		err := a.callLogin(ctx, "/login/token", access.LoginGrant{DeviceCode: start.DeviceCode}, &result)
		switch {
		case result.SlowDown, connect.CodeOf(err) == connect.CodeUnavailable:
			interval += 5 * time.Second
		case err != nil, result.IDToken != "":
			return result, err
		}
	}
}

func (a *app) loginCommand() *cobra.Command {
	return &cobra.Command{
		Use: "login", Short: "Log in to the control API through its OIDC issuer", Args: noArgs,
		Example: "  pelorus security login --control db1:15000 --control-ca ca.pem",
		Long: "Log in to the control API through its OIDC issuer.\n\nThe command prints a code, which you confirm " +
			"in a browser on any machine. Later commands\nwith the same --control use the login, unless they have " +
			"a token or a certificate.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			path, err := a.loginPath()
			if err != nil {
				return fmt.Errorf("find a directory for the login: %w", err)
			}
			var start access.LoginStart
			if err := a.callLogin(cmd.Context(), "/login/start", struct{}{}, &start); err != nil {
				return err
			}
			fmt.Fprintf(a.Err, "Open %s and enter the code %s\n", start.VerificationURI, start.UserCode)
			result, err := a.awaitLogin(cmd.Context(), start)
			if err != nil {
				return err
			}
			if err := writeLogin(path, result); err != nil {
				return fmt.Errorf("save the login: %w", err)
			}
			_, err = fmt.Fprintf(a.Out, "logged in to %s as %s\n", a.ControlAddr, result.Identity)
			return err
		},
	}
}

func (a *app) logoutCommand() *cobra.Command {
	return &cobra.Command{
		Use: "logout", Short: "Delete the saved login to the control API", Args: noArgs,
		Example: "  pelorus security logout --control db1:15000",
		RunE: func(*cobra.Command, []string) error {
			path, err := a.loginPath()
			if err == nil {
				err = os.Remove(path)
			}
			if errors.Is(err, fs.ErrNotExist) {
				a.warn("there was no login to " + a.ControlAddr)
				return nil
			}
			return err
		},
	}
}
