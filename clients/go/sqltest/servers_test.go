package sqltest

import (
	"bytes"
	"database/sql"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/lib/pq"
	_ "github.com/mattn/go-sqlite3"
)

// Tests wait this long for a condition. It is generous, because the machine may be busy.
const deadline = 3 * time.Minute

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func skip(t *testing.T, reason string) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatal(reason)
	}
	t.Skip(reason)
}

// find looks for a binary in PATH, and then in the directories that Debian's packages use.
func find(t *testing.T, name string) string {
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	for _, dir := range []string{"/usr/sbin", "/usr/lib/postgresql/*/bin"} {
		if paths, _ := filepath.Glob(filepath.Join(dir, name)); len(paths) > 0 {
			return paths[len(paths)-1]
		}
	}
	skip(t, "no "+name)
	return ""
}

// server runs one database's binaries in a dedicated directory.
type server struct {
	t    *testing.T
	dir  string
	port int
	// Nil to run as the same user as the test.
	user *syscall.Credential
}

func newServer(t *testing.T) *server {
	dir, err := os.MkdirTemp("", "plumeria-sql")
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer listener.Close()
	return &server{t: t, dir: dir, port: listener.Addr().(*net.TCPAddr).Port}
}

func (s *server) command(words ...string) *exec.Cmd {
	command := exec.Command(words[0], words[1:]...)
	command.Dir, command.Env = s.dir, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir}
	command.SysProcAttr = &syscall.SysProcAttr{Credential: s.user, Pdeathsig: syscall.SIGKILL}
	return command
}

func (s *server) prepare(words ...string) {
	if output, err := s.command(words...).CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", words[0], err, output)
	}
}

// serve starts the server, and waits until db responds.
func (s *server) serve(db *sql.DB, stop syscall.Signal, words ...string) {
	command, ended := s.command(words...), make(chan struct{})
	var log bytes.Buffer
	command.Stdout, command.Stderr = &log, &log
	check(s.t, command.Start())
	go func() {
		command.Wait()
		close(ended)
	}()
	s.t.Cleanup(func() {
		command.Process.Signal(stop)
		<-ended
	})
	for began := time.Now(); db.Ping() != nil; {
		select {
		case <-ended:
			s.t.Fatalf("%s has ended:\n%s", words[0], &log)
		case <-time.After(50 * time.Millisecond):
		}
		if time.Since(began) > deadline {
			s.t.Fatal(db.Ping())
		}
	}
}

func open(t *testing.T, driver, source string) *sql.DB {
	db, err := sql.Open(driver, source)
	check(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func startPostgreSQL(t *testing.T) *sql.DB {
	program, err := filepath.EvalSymlinks(find(t, "postgres"))
	check(t, err)
	s := newServer(t)
	if os.Geteuid() == 0 {
		// PostgreSQL refuses to run as root.
		const nobody = 65534
		s.user = &syscall.Credential{Uid: nobody, Gid: nobody}
		check(t, os.Chown(s.dir, nobody, nobody))
	}
	s.prepare(filepath.Join(filepath.Dir(program), "initdb"), "-Ddata", "-Utest", "-Atrust", "-EUTF8", "--no-locale", "--no-sync")
	db := open(t, "postgres", fmt.Sprintf("postgresql://test@127.0.0.1:%d/postgres?sslmode=disable", s.port))
	s.serve(db, syscall.SIGQUIT, program, "-Ddata", "-F", "-h127.0.0.1", fmt.Sprint("-p", s.port), "-k", "")
	return db
}

func startMariaDB(t *testing.T) *sql.DB { return startMySQLLike(t, "mariadbd") }

func startMySQL(t *testing.T) *sql.DB { return startMySQLLike(t, "mysqld") }

func startMySQLLike(t *testing.T, name string) *sql.DB {
	program, s := find(t, name), newServer(t)
	words := []string{program, "--no-defaults", "--datadir=" + s.dir + "/data", "--performance-schema=OFF",
		"--innodb-flush-log-at-trx-commit=0"}
	if os.Geteuid() == 0 {
		words = append(words, "--user=root")
	}
	if name == "mariadbd" {
		check(t, os.Mkdir(s.dir+"/data", 0o700))
		words = append(words, "--skip-grant-tables")
	} else if version, _ := exec.Command(program, "--version").Output(); bytes.Contains(version, []byte("MariaDB")) {
		skip(t, "mysqld is MariaDB")
	} else {
		s.prepare(append(words, "--initialize-insecure")...)
		words = append(words, "--mysqlx=OFF", "--skip-log-bin")
	}
	source := fmt.Sprintf("root@tcp(127.0.0.1:%d)/", s.port)
	db := open(t, "mysql", source)
	s.serve(db, syscall.SIGKILL,
		append(words, "--bind-address=127.0.0.1", fmt.Sprint("--port=", s.port), "--socket="+s.dir+"/s")...)
	_, err := db.Exec("CREATE DATABASE shop")
	check(t, err)
	return open(t, "mysql", source+"shop")
}

func startSQLite(t *testing.T) *sql.DB {
	db := open(t, "sqlite3", fmt.Sprintf("%s/db?_journal=WAL&_sync=OFF&_timeout=%d", t.TempDir(), deadline.Milliseconds()))
	if err := db.Ping(); err != nil {
		skip(t, err.Error())
	}
	return db
}
