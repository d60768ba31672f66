//! An example of each command, shown by its help and in the manual.

use clap::Command;

/// Each line belongs to the command that it begins with.
const EXAMPLES: &str = r#"
rondel start --config rondel.toml
rondel start --founders 3 --cluster 192.0.2.1:8099 --bulk 192.0.2.1:8100
rondel start --join @join-token --cluster 192.0.2.2:8099 --bulk 192.0.2.2:8100
rondel dev
rondel dev --s3
rondel dev kill node2
rondel dev pause node2
rondel dev resume node2
rondel dev stop node2
rondel dev start node2
rondel dev add
rondel status
rondel status --health --admin 192.0.2.1:8093
rondel doctor
rondel doctor --upgrade
rondel version
rondel top
rondel top --keys
rondel top --partitions --count 1
rondel log slow
rondel log level info,rondel_core=debug --node node2
rondel log level --reset
rondel support-bundle > bundle.json
rondel staleness
rondel staleness --type carts --probe
rondel shell
rondel cluster members
rondel cluster token > join-token
rondel cluster plan
rondel cluster commit
rondel cluster commit --give-up-consistent
rondel cluster clear
rondel cluster leave node2
rondel cluster leave node2 --force
rondel cluster decommission node4 node5
rondel cluster replace node3 node5
rondel cluster capacity node2 200
rondel cluster zone node2 east
rondel cluster replicas 5
rondel cluster partitions 1024
rondel cluster fallbacks 6
rondel cluster forget node3
rondel cluster recover --unsafe
rondel cluster confirm --unsafe
rondel cluster accept-loss --dry-run
rondel cluster resolve-fork --keep node1 --dry-run
rondel cluster finalize
rondel cluster upgrade-transactions
rondel cluster may-stop node2 --wait
rondel cluster auto-replace --after 30m
rondel cluster maintenance begin
rondel cluster confirm-move
rondel cluster confirm-copy
rondel cluster confirm-time
rondel transfers --wait
rondel transfers --limit 16
rondel repair status
rondel repair now
rondel repair set-aside --restore
rondel repair salvage /var/lib/rondel/old-node1
rondel kv get greetings hello
rondel kv get users ann bob
rondel kv get photos cat.jpg --output cat.jpg
rondel kv set greetings hello 'Hello, ring'
rondel kv set cities ghent '{"country":"BE"}' --content-type application/json
rondel kv set names ann taken --if-absent --type strong
rondel kv set photos cat.jpg --file - < cat.jpg
rondel kv put greetings hello 'Hello, ring'
rondel kv delete greetings hello
rondel kv delete users ann bob
rondel kv add stock lamp -1 --min 0 --type strong
rondel kv add requests ann --max 100 --ttl 60 --type strong
rondel kv transact transfer.json
rondel kv transact transfer.json --idempotency-key payment-17
rondel kv erase users --prefix b --dry-run
rondel kv ttl greetings hello
rondel kv ttl greetings hello 12h
rondel kv ttl greetings hello none
rondel kv watch greetings hello
rondel kv watch users --prefix b --every 10
rondel kv list
rondel kv list photos --format json
rondel kv list users --prefix b --limit 10
rondel kv list users --count
rondel kv range users --prefix b --reverse --limit 20 --values
rondel kv range users --index born_int --gte 1980 --count
rondel kv query users born_int 1980 1999
rondel kv import cities.csv --bucket cities
rondel kv import shops.csv --bucket shops --key-column id --types auto --index city
rondel kv import cities.jsonl --into cities-copy --ttl 30d
rondel kv export cities --output cities.jsonl
rondel kv export shops --rows --output shops.csv
rondel kv export cities --csv > cities.csv
rondel kv migrate --from riak1:8087 --type maps,sessions --dry-run
rondel feed create mail orders
rondel feed create audit users --prefix eu/ --from now --retention 12h
rondel feed read mail
rondel feed read mail --idle 2s --shard 0/4 --format json
rondel feed list
rondel feed status mail
rondel feed update mail --retention 7d
rondel feed update mail --dead-letters mail-failures --attempts-max 5
rondel feed skip mail order-17
rondel feed retry mail
rondel feed retry mail order-17
rondel feed delete mail
rondel lock nightly-report -- ./report.sh --all
rondel lock migration --ttl 30 --timeout 5m -- ./migrate
rondel lock maintenance --no-wait
rondel search people ann
rondel search people 'name:ann AND born:[1980 TO 1990]' --fields name,born
rondel search people '*:*' --filter city:ghent --sort 'born desc' --rows 20
rondel search people '"red wine"' --all --format json
rondel search create people
rondel search create famous --schema _yz_default
rondel search attach people users
rondel search attach people --type customers --no-wait
rondel search detach people users
rondel search delete people
rondel search status
rondel search schema _yz_default > schema.xml
rondel search schema books --file schema.xml
rondel search schema books --delete
rondel s3 enable
rondel s3 status
rondel s3 check
rondel s3 check photos --format json
rondel s3 gc --now
rondel s3 lost-found recovered
rondel s3 set-owner photos ann
rondel s3 resync photos
rondel s3 mirror-deletes photos on
rondel s3 retention-limit 400
rondel s3 reinstate photos --prefix 2026/ --since 2026-12-01T10:00
rondel s3 forget-lost photos 2026/cat.jpg
rondel s3 key generate /etc/rondel/s3.keys
rondel s3 key status
rondel s3 key rotate
rondel dynamodb enable
rondel dynamodb status
rondel dynamodb set-owner orders ann
rondel dynamodb import orders export/
rondel mapreduce orders --field total --reduce reduce_sum
rondel mapreduce orders --map @map.js --reduce Riak.reduceMax
rondel mapreduce --job job.json
rondel jobs
rondel jobs stop 5f0c2a9e41d7b368
rondel hook upload validate-json.js
rondel hook test validate-json.js --file ada.json
rondel hook test audit.js --post-commit --delete
rondel hook list
rondel dt counter get clicks home
rondel dt counter add clicks home 10
rondel dt set get shop ada
rondel dt set add shop ada 'red shoes' umbrella
rondel dt set remove shop ada umbrella
rondel dt gset get visits monday
rondel dt gset add visits monday ada bob
rondel dt map get games chess
rondel dt map update games chess ada_counter=+30 rounds_set=+first
rondel dt map remove games chess ada_counter
rondel dt hll get viewers chess
rondel dt hll add viewers chess ada bob
rondel dt counter list clicks
rondel dt counter delete clicks home
rondel dt set list shop
rondel dt set delete shop ada
rondel dt gset list visits
rondel dt gset delete visits monday
rondel dt map list games
rondel dt map delete games chess
rondel dt hll list viewers
rondel dt hll delete viewers chess
rondel bucket show carts
rondel bucket set sessions ttl=30d allow_mult=false
rondel bucket reset sessions
rondel profile set staging http://192.0.2.1:8098
rondel profile set prod https://db1:8098,https://db2:8098 --ca ca.pem --user ann
rondel profile list
rondel profile use prod
rondel profile use --none
rondel profile remove staging
rondel bucket-type create logins n_val=5
rondel bucket-type create counters datatype=counter --activate
rondel bucket-type activate logins
rondel bucket-type update default allow_mult=false
rondel bucket-type delete logins
rondel bucket-type list
rondel bucket-type status logins
rondel backup create /mnt/backup --every 5m --keep 30d
rondel backup list /mnt/backup
rondel backup verify /mnt/backup
rondel backup restore /mnt/backup --at 2026-12-01T10:00 --bucket carts --dry-run
rondel backup diff /mnt/backup --from 1h --bucket carts --keys
rondel backup get /mnt/backup --at 1h --bucket carts --key ann
rondel backup rewind /mnt/backup --bucket carts --to 2026-12-01T10:00 --until 2026-12-01T10:20 --plan repair
rondel backup apply repair
rondel backup apply repair --undo
rondel backup pin /mnt/backup 2026-12-01T09-58-00Z
rondel backup unpin /mnt/backup 2026-12-01T09-58-00Z
rondel backup remove /mnt/backup 2026-12-01T09-58-00Z --dependents
rondel backup key generate /etc/rondel/backup.keys
rondel link
rondel link list
rondel link offer west > token
rondel link offer archive --outbound > token
rondel link offer office --type sessions --bucket carts > token
rondel link accept east @token
rondel link pause west
rondel link resume west
rondel link limit west 20
rondel link remove west
rondel security status
rondel security enable
rondel security preview
rondel security close
rondel security disable
rondel security add-user ann groups=web --password-stdin < password
rondel security alter-user ann groups=web,backup
rondel security del-user ann
rondel security add-group web
rondel security alter-group web groups=everybody
rondel security del-group web
rondel security grant riak_kv.get,riak_kv.put on default carts to web
rondel security revoke riak_kv.put on default carts from web
rondel security add-source all 10.0.0.0/8 password
rondel security add-source ann,bob 10.0.7.1/32 certificate
rondel security del-source all 10.0.0.0/8
rondel security users
rondel security grants
rondel security sources
rondel security delegations --owner ann
rondel security reassign --from ann --to bob
rondel security reassign --unowned --to bob --on s3/photos
rondel security confirm-targets ann
rondel security permissions
rondel security ca > ca.pem
rondel security rotate-ca begin > both.pem
rondel security certificate ann > ann.pem
rondel security revoke-certificate ann --file ann.pem
rondel security revoke-certificate ann --all
rondel security add-key ann
rondel security add-key ann --id J2IP6WGUQ_FNGIAN9AFI --secret-stdin < secret
rondel security keys
rondel security del-key J2IP6WGUQ_FNGIAN9AFI
rondel quota set --bucket carts bytes=10GiB objects=1000000
rondel quota set --user ann requests=500 bandwidth=10MiB
rondel quota set --user ann bytes=1TiB
rondel quota list
rondel quota remove --bucket carts
rondel usage --type default
rondel usage --month 2026-12 --csv > december.csv
rondel store log /var/lib/rondel
rondel store verify /var/lib/rondel
rondel store accept-loss /var/lib/rondel
rondel store merge --admin db1:8093,db2:8093,db3:8093
rondel bench --seconds 10
rondel new tea-time
rondel config check --config rondel.toml
rondel config show --config rondel.toml
rondel config describe listen
rondel completions bash > ~/.local/share/bash-completion/completions/rondel
rondel man ~/.local/share/man/man1
rondel help kv get
"#;

/// Adds the examples to the command at `path` and to all its subcommands.
pub(crate) fn add(command: Command, path: &str) -> Command {
    let below: Vec<String> = command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
    let own: String =
        EXAMPLES.lines().filter(|line| is_of(line, path, &below)).map(|line| format!("\n  {line}")).collect();
    let command = below.iter().fold(command, |command, name| {
        command.mut_subcommand(name, |command| add(command, &format!("{path} {name}")))
    });
    if own.is_empty() {
        return command;
    }
    let rest: String = command.get_after_help().map_or_else(String::new, |rest| format!("\n\n{rest}"));
    command.after_help(format!("Examples:{own}{rest}"))
}

fn is_of(line: &str, path: &str, below: &[String]) -> bool {
    let Some(rest) = line.strip_prefix(path) else { return false };
    let next: &str = rest.split_whitespace().next().unwrap_or_default();
    (rest.is_empty() || rest.starts_with(' ')) && !below.iter().any(|name| name == next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{self, Arguments};
    use clap::CommandFactory;

    /// Splits a line into words like a shell, without its redirections.
    fn words(line: &str) -> Vec<String> {
        let line = line.split(" > ").next().and_then(|line| line.split(" < ").next()).unwrap();
        let quoted = line.split('\'').enumerate();
        quoted
            .flat_map(|(index, part)| match index % 2 {
                0 => part.split_whitespace().map(str::to_owned).collect::<Vec<_>>(),
                _ => vec![part.to_owned()],
            })
            .collect()
    }

    #[test]
    fn every_example_is_a_right_command_line() {
        for line in EXAMPLES.trim().lines() {
            if let Err(error) = args::parse(words(line)) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn every_command_shows_an_example() {
        fn check(command: &Command, path: &str) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(
                command.has_subcommands() || help.contains(&format!("Examples:\n  {path}")),
                "{path} has none"
            );
            command
                .get_subcommands()
                .for_each(|command| check(command, &format!("{path} {}", command.get_name())));
        }
        check(&add(Arguments::command(), "rondel"), "rondel");
    }
}
